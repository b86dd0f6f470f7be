package main

import "cmp"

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
	"conversion": {result: "conversion", command: "conversion", by: []string{"image"}, columns: []column{
		{"image", func(rows []row) string { return cmp.Or(rows[0].text("image"), "Debian") }},
		{"files", median("files")},
		{"`pull`, s", spread("pull_s")},
		{"ratio to `tar`", spread("ratio")},
		{"space", only("tar_s=*", ratio("result_mib", "size_mib"))},
		{"memory, MiB", largest("peak_rss_mib")},
		{"n", samples("pull_s")},
	}},
	"containerboot": {result: "containerboot", command: "containerboot", columns: []column{
		{"container, s", spread("container_s")},
		{"ratio to BusyBox", spread("ratio_to_busybox")},
		{"n", samples("ratio_to_busybox")},
		{"ratio to a cloud image", spread("ratio_to_cloud")},
		{"references, %", spread("referred_percent")},
		{"n", samples("ratio_to_cloud")},
	}},
	"shares": {result: "shares", command: "shares -n 3", columns: []column{
		{"first line, ratio to no files", spread("ratio_full_to_empty")},
		{"reading, s", spread("read_site_s")},
		{"speed, ratio to `--in`", spread("speed_to_copy")},
		{"ratio to own disk", spread("speed_to_own_disk")},
		{"n", samples("read_site_s")},
		{"server, MiB", largest("anchor_peak_mib")},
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
