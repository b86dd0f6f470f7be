// Package pinning chooses the processors and NUMA nodes of this machine for pinned guests.
package pinning

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// Node is a NUMA node with processors and memory.
type Node struct {
	ID     int
	Cores  [][]int // the processors (hardware threads) of each core
	Memory uint64  // bytes that guests could have
}

// Host is the part of a machine that is open to some guests. Its nodes are sorted by ID.
type Host []Node

// Read returns the processors and NUMA nodes that a process may use. root is the root directory, with proc and sys in
// it. If hugePage is not 0, only memory in huge pages of that many bytes counts.
//
// Sources: proc_pid_status(5), and sysfs-devices-node and sysfs-devices-system-cpu in Linux's Documentation/ABI.
func Read(root fs.FS, pid int, hugePage uint64) (Host, error) {
	h, err := read(root, pid, hugePage)
	if err != nil {
		return nil, fmt.Errorf("read the layout of processors and memory: %w", err)
	}
	return h, nil
}

func read(root fs.FS, pid int, hugePage uint64) (h Host, err error) {
	status := fmt.Sprintf("proc/%d/status", pid)
	cpus, cpusErr := readList(root, status, "Cpus_allowed_list:")
	ids, idsErr := readList(root, status, "Mems_allowed_list:")
	if err := errors.Join(cpusErr, idsErr); err != nil {
		return nil, err
	}
	for _, id := range ids {
		dir := fmt.Sprintf("sys/devices/system/node/node%d/", id)
		n := Node{ID: id}
		own, err := readList(root, dir+"cpulist", "")
		if err != nil {
			return nil, err
		}
		own = slices.DeleteFunc(own, func(cpu int) bool { return !slices.Contains(cpus, cpu) })
		if n.Cores, err = readCores(root, own); err != nil {
			return nil, err
		}
		if n.Memory, err = readMemory(root, dir, hugePage); err != nil {
			return nil, err
		}
		if len(n.Cores) > 0 {
			h = append(h, n)
		}
	}
	return h, nil
}

// readCores groups processors by their cores.
func readCores(root fs.FS, cpus []int) (cores [][]int, err error) {
	for _, cpu := range cpus {
		siblings, err := readList(root, fmt.Sprintf("sys/devices/system/cpu/cpu%d/topology/thread_siblings_list", cpu), "")
		if err != nil {
			return nil, err
		}
		siblings = slices.DeleteFunc(siblings, func(s int) bool { return !slices.Contains(cpus, s) })
		if len(siblings) > 0 && siblings[0] == cpu {
			cores = append(cores, siblings)
		}
	}
	return cores, nil
}

// readMemory returns the memory of the NUMA node in dir, in bytes.
func readMemory(root fs.FS, dir string, hugePage uint64) (uint64, error) {
	path, key, unit := dir+"meminfo", "MemTotal:", uint64(1<<10)
	if hugePage != 0 {
		path, key, unit = fmt.Sprintf("%shugepages/hugepages-%dkB/nr_hugepages", dir, hugePage>>10), "", hugePage
	}
	word, err := readWord(root, path, key)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	return n * unit, nil
}

// readWord returns the word that follows key in a file, or "" if there is none.
func readWord(root fs.FS, path, key string) (string, error) {
	b, err := fs.ReadFile(root, path)
	if err != nil {
		return "", err
	}
	_, rest, found := strings.Cut(string(b), key)
	if !found {
		return "", fmt.Errorf("%s has no entry %s", path, key)
	}
	for word := range strings.FieldsSeq(rest) {
		return word, nil
	}
	return "", nil
}

// readList returns the numbers in a list such as 0-3,8 that follows key in a file (cpuset(7), "List format").
func readList(root fs.FS, path, key string) (numbers []int, err error) {
	list, err := readWord(root, path, key)
	if err != nil || list == "" {
		return nil, err
	}
	for part := range strings.SplitSeq(list, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, firstErr := strconv.ParseUint(from, 10, 16)
		last, lastErr := strconv.ParseUint(to, 10, 16)
		if err := errors.Join(firstErr, lastErr); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		for n := first; n <= last; n++ {
			numbers = append(numbers, int(n))
		}
	}
	return numbers, nil
}
