package main

// answers holds the tables of docs/performance.md, by the names of their blocks.
var answers = map[string]table{
	"floor": {result: "floor", command: "floor -n 15", named: []line{
		{"one idle guest", "case=one guest"},
		{"with a disk", "case=1 disk"},
		{"with four disks", "case=4 disks"},
		{"eight guests that exchange datagrams", "case=8 guests"},
	}, columns: []column{
		{"pause, ms", spread("pause_ms")},
		{"QEMU's minimum, ms", spread("floor_ms")},
		{"ratio", median("ratio")},
		{"n", samples("pause_ms")},
	}},
	"lostwork": {result: "lostwork", command: "lostwork -methods auto,stop,background-snapshot -peer-n 1",
		by: []string{"order", "vcpus"}, columns: []column{
			{"writes", label("order")},
			{"vCPUs", label("vcpus")},
			{"default, ms", only("method=auto", spread("lost_ms"))},
			{"of that paused, ms", only("method=auto", median("pause_ms"))},
			{"`--mode stop`, ms", only("method=stop", spread("lost_ms"))},
			{"n", only("method=auto", samples("lost_ms"))},
			{"QEMU's background snapshot (once), ms", only("method=background-snapshot", median("lost_ms"))},
		}},
	"tiers": {result: "tiers", command: "tiers -parts levels,idle,busy", named: []line{
		{"time of a transient checkpoint, ms", "figure=transient checkpoint, ms"},
		{"data that its drain stores, MiB", "figure=drain, MiB"},
		{"time of a checkpoint with `--trickle`, ms", "figure=checkpoint after trickle, ms"},
		{"data stored with `--trickle`, MiB", "figure=trickle and checkpoint, MiB"},
		{"speed of a busy guest with `--transient 100ms`, MiB/s", "figure=busy guest's work, MiB/s"},
	}, columns: []column{
		{"with the feature", spread("value")},
		{"without", spread("beside")},
		{"ratio", ratio("value", "beside")},
		{"n", samples("value")},
	}},
	"restart": {result: "restart", command: "restart -parts sizes -memory 512,4096 -n 2", named: []line{
		{"`fermata rollback`, repeated", "arm=rollback, repeated"},
		{"`fermata restart --lazy`", "arm=restart --lazy"},
		{"until all its memory has arrived", "arm=restart, until all is loaded"},
		{"`fermata restart --eager`", "arm=restart --eager"},
		{"QEMU with nothing to load", "arm=bare QEMU, memory in place"},
		{"QEMU's mapped-ram", "arm=mapped-ram"},
		{"QEMU's `-incoming`", "arm=-incoming"},
		{"QEMU's `-loadvm`", "arm=-loadvm"},
	}, columns: []column{
		{"512 MiB, ms", only("memory_mib=512", spread("values"))},
		{"4 GiB, ms", only("memory_mib=4096", spread("values"))},
		{"n", only("memory_mib=4096", samples("values"))},
	}},
	"recovery": {result: "recovery", command: "recovery -n 5", where: "lease_s=*", by: []string{"lease_s"},
		columns: []column{
			{"lease, s", label("lease_s")},
			{"noticed, s", spread("noticed_s")},
			{"last guest answers, s", spread("answered_s")},
			{"n", samples("noticed_s")},
		}},
	"tcp": {result: "tcp", command: "tcp", named: []line{
		{"plain QEMU on a Linux bridge", "arm=taps"},
		{"Fermata's network, between two nodes", "arm=default"},
		{"the same with `mtu: 1500`", "arm=1500"},
		{"Fermata's guests on a bridge of one node", "arm=bridged"},
	}, columns: []column{
		{"TCP, MB/s", spread("mb_per_s")},
		{"round trip, µs", spread("round_trip_us")},
		{"n", samples("mb_per_s")},
		{"MPI job, s", spread("mpi_s")},
		{"n", samples("mpi_s")},
	}},
	"loss": {result: "loss", command: "loss -guests 2 -n 40", named: []line{
		{"undisturbed", "arm=nothing"},
		{"checkpoints", "arm=checkpoints"},
		{"checkpoints and restarts", "arm=checkpoints and restarts"},
		{"the same, without the frames in flight", "arm=the same, without channel state"},
	}, columns: []column{
		{"checkpoints", largest("checkpoints")},
		{"restarts", largest("restarts")},
		{"sent", sum("sent")},
		{"lost", sum("lost")},
		{"otherwise wrong", sum("doubled", "reordered", "corrupt", "broken")},
		{"longest TCP stall, ms", only("wire=tcp", largest("gap_ms"))},
	}},
	"store": {result: "store", command: "store", named: []line{
		{"Fermata with s2", "tool=fermata s2"},
		{"the same, encrypted", "tool=fermata s2, encrypted"},
		{"Fermata with zstd", "tool=fermata zstd"},
		{"restic", "tool=restic"},
		{"borg", "tool=borg"},
		{"`zstd -1`", "tool=zstd -1"},
		{"compressed qcow2", "tool=qcow2 -c"},
	}, columns: []column{
		{"store, MB/s", only("step=full", spread("mb_per_s"))},
		{"restore, MB/s", only("step=restore", spread("mb_per_s"))},
		{"n", only("step=full", samples("mb_per_s"))},
		{"three checkpoints, MB", only("step=next", medianIn(1e6, "stored_bytes"))},
	}},
}
