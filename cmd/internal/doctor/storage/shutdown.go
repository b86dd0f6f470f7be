package storage

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fermata/cmd/internal/doctor"
	"fermata/protocol/text"
)

// shutdownUnit saves the clusters of a node when it stops.
const shutdownUnit = "fermata-shutdown.service"

// CheckShutdown returns the check shutdown, which asks systemd whether the file systems of some paths are still mounted
// while a shutdown saves the clusters. It returns no check on a machine without systemd or without that unit.
func CheckShutdown(ctx context.Context, paths []string) []doctor.Check {
	if _, err := os.Stat("/run/systemd/system"); err != nil { // sd_booted(3)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*answerBudget)
	defer cancel()
	return judgeShutdown(func(names ...string) ([]unit, error) { return showUnits(ctx, names) }, mountPoints(ctx, paths))
}

// mountPoints returns where the file systems of some paths, and of the targets of their links, are mounted.
func mountPoints(ctx context.Context, paths []string) (points []string) {
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	for _, path := range paths {
		resolved := make(chan string, 1)
		go func() { // if the file system hangs, it ends with the process
			target, _ := filepath.EvalSymlinks(doctor.Existing(path + "/.")) // the dot triggers an automount
			resolved <- target
		}()
		var target string
		select {
		case target = <-resolved:
		case <-ctx.Done():
		}
		for _, p := range []string{path, cmp.Or(target, path)} {
			if m, err := findMount(p, 0); err == nil && !slices.Contains(points, m.Mountpoint) {
				points = append(points, m.Mountpoint)
			}
		}
	}
	return points
}

// unit has the properties of a unit of systemd.
type unit map[string]string

// list returns a property that lists units. systemctl quotes the names that contain a backslash.
func (u unit) list(property string) []string {
	names := strings.Fields(u[property])
	for i, name := range names {
		if plain, err := strconv.Unquote(name); err == nil {
			names[i] = plain
		}
	}
	return names
}

// showUnits describes units. A mount point stands for its unit (systemctl(1)).
func showUnits(ctx context.Context, names []string) (units []unit, _ error) {
	args := append([]string{"show", "--property=Id,LoadState,ActiveState,After,Conflicts", "--"}, names...)
	out, err := exec.CommandContext(ctx, "systemctl", args...).Output()
	if err != nil {
		return nil, fmt.Errorf("systemctl show: %w", err)
	}
	for block := range strings.SplitSeq(strings.TrimSpace(string(out)), "\n\n") {
		u := unit{}
		for line := range strings.SplitSeq(block, "\n") {
			key, value, _ := strings.Cut(line, "=")
			u[key] = value
		}
		units = append(units, u)
	}
	return units, nil
}

// judgeShutdown is CheckShutdown for mount points.
func judgeShutdown(show func(names ...string) ([]unit, error), points []string) []doctor.Check {
	var v verdict
	units, err := show(append([]string{shutdownUnit}, points...)...)
	if err == nil && units[0]["LoadState"] != "loaded" { // it is masked, or not installed
		return nil
	}
	var later map[string]bool
	if err == nil {
		later, err = stopLater(show, units[0])
	}
	if err != nil {
		v.warn("", "cannot tell in which order this machine shuts down: %v", err)
		return []doctor.Check{v.check("shutdown", "")}
	}
	var early []string
	for _, u := range units[1:] {
		// Without this conflict, a file system stays until all services have ended (systemd.mount(5)).
		if slices.Contains(u.list("Conflicts"), "umount.target") && !later[u["Id"]] {
			early = append(early, text.Shown(u["Id"]))
		}
	}
	if len(early) > 0 {
		v.warn("run systemctl edit fermata-shutdown, and add the lines [Unit] and After="+strings.Join(early, " "),
			"a shutdown may unmount %s before it has saved the clusters; the options nofail and bg have that effect",
			strings.Join(early, ", "))
	} else {
		v.notes = []string{"the agent's file systems stay mounted until the clusters are saved"}
	}
	return []doctor.Check{v.check("shutdown", "")}
}

// stopLater returns the names of the units that a shutdown stops after first. systemd orders only the units that it has
// to stop, so an inactive one does not pass its order on.
func stopLater(show func(names ...string) ([]unit, error), first unit) (map[string]bool, error) {
	later := map[string]bool{}
	for units := []unit{first}; ; {
		var names []string
		for _, u := range units {
			for _, name := range u.list("After") {
				if !later[name] {
					later[name], names = true, append(names, name)
				}
			}
		}
		if len(names) == 0 {
			return later, nil
		}
		all, err := show(names...)
		if err != nil {
			return nil, err
		}
		units = slices.DeleteFunc(all, func(u unit) bool { return u["ActiveState"] != "active" })
	}
}
