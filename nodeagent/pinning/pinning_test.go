package pinning_test

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"

	"fermata/nodeagent/pinning"
	"fermata/vmm/qemu"
)

const gib = 1 << 30

// machine has two NUMA nodes with 8 GiB and four cores of two threads each, and a third one with only memory. Processor
// N is a sibling of N+8. Process 1 may use the given processors.
func machine(t *testing.T, allowed string, hugePage uint64) *pinning.Pool {
	t.Helper()
	root := fstest.MapFS{}
	put := func(path, text string) { root[path] = &fstest.MapFile{Data: []byte(text + "\n")} }
	put("proc/1/status", "Cpus_allowed:\tffff\nCpus_allowed_list:\t"+allowed+"\nMems_allowed_list:\t0-2")
	for id, cpus := range []string{"0-3,8-11", "4-7,12-15", ""} {
		dir := fmt.Sprintf("sys/devices/system/node/node%d/", id)
		put(dir+"cpulist", cpus)
		put(dir+"meminfo", fmt.Sprintf("Node %d MemTotal:  8388608 kB", id))
		put(dir+"hugepages/hugepages-2048kB/nr_hugepages", fmt.Sprint(id*512))
	}
	for cpu := range 16 {
		put(fmt.Sprintf("sys/devices/system/cpu/cpu%d/topology/thread_siblings_list", cpu),
			fmt.Sprintf("%d,%d", cpu%8, cpu%8+8))
	}
	h, err := pinning.Read(root, 1, hugePage)
	if err != nil {
		t.Fatal(err)
	}
	return pinning.NewPool(h)
}

func need(vcpus, threads, nodes int, memory uint64) pinning.Need {
	return pinning.Need{VCPUs: vcpus, Memory: memory, Topology: qemu.Topology{Threads: threads, NUMANodes: nodes}}
}

func TestChoose(t *testing.T) {
	type needs = []pinning.Need
	for _, c := range []struct {
		name, allowed string
		hugePage      uint64
		guests        needs
		want          string // for the last guest
	}{
		{"whole cores first", "0-15", 0, needs{need(5, 1, 1, gib)}, "{[0 1 2 3 8] [0]}"},
		{"threads are siblings", "0-15", 0, needs{need(8, 2, 2, gib)}, "{[0 8 1 9 4 12 5 13] [0 1]}"},
		{"a second guest", "0-15", 0, needs{need(2, 1, 2, gib), need(4, 1, 2, gib)}, "{[1 2 5 6] [0 1]}"},
		{"a job's share", "5-6,13", 0, needs{need(2, 1, 2, gib)}, "{[5 6] [1 1]}"},
		{"huge pages on one node", "0-15", 2 << 20, needs{need(1, 1, 1, gib)}, "{[4] [1]}"},
		{"too wide", "0-15", 0, needs{need(9, 1, 1, gib)}, "needs 9 free processors and 1024 MiB on one NUMA node"},
		{"no siblings", "0-7", 0, needs{need(2, 2, 1, gib)}, "in cores of 2 threads"},
		{
			"memory is taken", "0-15", 0, needs{need(2, 1, 2, 12*gib), need(1, 1, 1, 3*gib)},
			"node 0 has 7 and 2048 MiB, node 1 has 7 and 2048 MiB",
		},
	} {
		pool, got := machine(t, c.allowed, c.hugePage), ""
		for _, g := range c.guests {
			pins, err := pool.Choose(g)
			if got = fmt.Sprint(pins); err != nil {
				got = err.Error()
			}
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func TestRead_ThisMachine(t *testing.T) {
	h, err := pinning.Read(os.DirFS("/"), os.Getpid(), 0)
	cpus := 0
	for _, n := range h {
		for _, core := range n.Cores {
			cpus += len(core)
		}
	}
	if err != nil || cpus == 0 || cpus > runtime.NumCPU() || h[0].Memory == 0 {
		t.Errorf("%+v, %v, want memory and up to %d processors", h, err, runtime.NumCPU())
	}
}
