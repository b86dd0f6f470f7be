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
	"lostwork": {result: "lostwork",
		command: "lostwork -methods auto,stop,background-snapshot -n 9 -peer-n 1",
		by:      []string{"order", "vcpus"}, columns: []column{
			{"writes", label("order")},
			{"vCPUs", label("vcpus")},
			{"default, ms", only("method=auto", spread("lost_ms"))},
			{"paused", only("method=auto", median("pause_ms"))},
			{"reported", only("method=auto", median("estimate_ms"))},
			{"`--mode stop`", only("method=stop", spread("lost_ms"))},
			{"QEMU's background snapshot (once)", only("method=background-snapshot", median("lost_ms"))},
		}},
	"full": {result: "full", command: "lostwork -full -n 9", by: []string{"order"}, columns: []column{
		{"writes", label("order")},
		{"lost, ms", only("method=auto", spread("lost_ms"))},
		{"in faults", only("method=auto", median("faults_ms"))},
		{"direct write", only("method=direct-write", spread("lost_ms"))},
	}},
	"sooner": {result: "sooner", command: "tiers -parts sooner -n 9", where: "figure=transient checkpoint, ms",
		columns: []column{
			{"transient, ms", spread("value")},
			{"direct, ms", spread("beside")},
		}},
	"floors": {result: "floors", command: "restart -parts floors -memory 1024 -n 9", named: []line{
		{"first checkpoint", "arm=first checkpoint, processor"},
		{"its stages", "arm=first checkpoint, sum of the stages"},
		{"eager restart", "arm=restart --eager, processor"},
		{"its stages", "arm=restart --eager, sum of the stages"},
	}, columns: []column{{"s/GiB", spread("values")}}},
	"bare": {result: "bare", command: "tcp -arms bare-taps,bare-default -n 9", named: []line{
		{"Linux bridge", "arm=bare-taps"},
		{"Fermata", "arm=bare-default"},
	}, columns: []column{
		{"MB/s", spread("mb_per_s")},
		{"round trip, µs", spread("round_trip_us")},
		{"processor, s/GB", spread("data_plane_s_per_gb")},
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
	"tcp": {result: "tcp", command: "tcp -arms taps,default,1500,bridged", named: []line{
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
	"conversion": {result: "conversion", command: "conversion", columns: []column{
		{"files", median("files")},
		{"`pull`, s", spread("pull_s")},
		{"`tar -xzf`, s", spread("tar_s")},
		{"and `sync -f`, s", spread("tar_and_sync_s")},
		{"ratio to `tar` alone", spread("ratio")},
		{"most memory, MiB", largest("peak_rss_mib")},
		{"n", samples("ratio")},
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
}
