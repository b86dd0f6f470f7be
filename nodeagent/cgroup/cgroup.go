// Package cgroup finds the control groups of processes, of version 1 and 2 (cgroups(7)), and moves processes
// into them.
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Group is the control group of a process in one hierarchy.
type Group struct {
	Mount   string // where the hierarchy is mounted
	Dir     string // below Mount
	Unified bool   // the hierarchy is that of version 2
}

// Of returns the groups of a process in all hierarchies that are mounted.
func Of(pid int) ([]Group, error) {
	mounts, mountsErr := os.ReadFile("/proc/self/mountinfo")
	groups, groupsErr := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	return parse(string(groups), string(mounts)), errors.Join(mountsErr, groupsErr)
}

// parse combines /proc/PID/cgroup with /proc/self/mountinfo (proc_pid_mountinfo(5)).
func parse(groups, mountinfo string) (all []Group) {
	for line := range strings.Lines(groups) {
		entry := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3) // number, controllers, path
		if len(entry) != 3 {
			continue
		}
		controller, _, _ := strings.Cut(entry[1], ",")
		for mount := range strings.Lines(mountinfo) {
			before, after, _ := strings.Cut(mount, " - ")
			place, system := strings.Fields(before), strings.Fields(after) // root and mount point are 4 and 5; type, source, options
			if len(place) < 5 || len(system) < 3 {
				continue
			}
			unified := system[0] == "cgroup2" && controller == ""
			if !unified && (system[0] != "cgroup" || !slices.Contains(strings.Split(system[2], ","), controller)) {
				continue
			}
			if below, err := filepath.Rel(place[3], entry[2]); err == nil && filepath.IsLocal(below) {
				all = append(all, Group{Mount: place[4], Dir: filepath.Join(place[4], below), Unified: unified})
				break
			}
		}
	}
	return all
}

// Join moves a process, with all its threads, into those groups of the process other that the caller is not in.
func Join(pid, other int) error {
	own, ownErr := Of(os.Getpid())
	wanted, wantedErr := Of(other)
	if err := errors.Join(ownErr, wantedErr); err != nil {
		return err
	}
	for _, g := range wanted {
		if slices.Contains(own, g) {
			continue
		}
		if err := os.WriteFile(filepath.Join(g.Dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0); err != nil {
			return err
		}
	}
	return nil
}
