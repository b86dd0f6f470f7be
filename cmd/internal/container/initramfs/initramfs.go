// Package initramfs makes the RAM disk from which a container's guest boots. It is not compressed, because unpacking
// would take longer than reading.
package initramfs

import (
	"bytes"
	"context"
	"encoding/json"
	"io/fs"
	"path"
	"slices"

	"fermata/cmd/internal/container/kernel"
	"fermata/cmd/internal/container/plan"
	"fermata/internal/cpio"
)

// Programs are what a site provides.
type Programs struct {
	Init, BusyBox []byte
	Applets       []string // of BusyBox
	MakeFS        string   // path of mke2fs
}

// Content is all that goes into a RAM disk.
type Content struct {
	Programs
	Plan         plan.Plan // without its modules
	Modules      []kernel.Module
	LateModules  []kernel.Module
	ChangesBytes uint64 // size of the writable disk
}

// Build returns the same bytes for the same content.
func (c Content) Build(ctx context.Context) ([]byte, error) {
	empty, err := emptyDisk(ctx, c.MakeFS, int64(c.ChangesBytes))
	if err != nil {
		return nil, err
	}
	var entries []cpio.Entry
	add := func(name string, mode fs.FileMode, data []byte) {
		entries = append(entries, cpio.Entry{Name: name[1:], Mode: mode, Data: data})
	}
	link := func(name, target string) { add(name, fs.ModeSymlink|0o777, []byte(target)) }
	for _, dir := range []string{"/dev", plan.Dir, plan.Modules, plan.Commands, plan.JobCommands, plan.Tools} {
		add(dir, fs.ModeDir|0o755, nil)
	}
	entries = append(entries, cpio.Entry{Name: "dev/console", Mode: fs.ModeCharDevice | 0o600, Device: [2]uint32{5, 1}})
	add(plan.Init, 0o755, c.Init)
	add(plan.BusyBox, 0o755, c.BusyBox)
	add(plan.EmptyDisk, 0o600, empty)
	link("/init", plan.Init)
	for _, name := range []string{"ssh", "reboot", "poweroff"} {
		link(path.Join(plan.Commands, name), plan.Init)
	}
	for _, name := range []string{"srun", "scontrol"} {
		link(path.Join(plan.JobCommands, name), plan.Init)
	}
	for _, name := range c.Applets {
		if name = path.Base(name); slices.Contains(plan.ShutdownCommands, name) {
			link(path.Join(plan.Tools, name), plan.Init)
		} else {
			link(path.Join(plan.Tools, name), plan.BusyBox)
		}
	}
	addModules := func(modules []kernel.Module) (names []string) {
		for _, m := range modules {
			add(path.Join(plan.Modules, m.Name), 0o600, m.Content)
			names = append(names, m.Name)
		}
		return names
	}
	c.Plan.Modules, c.Plan.LateModules = addModules(c.Modules), addModules(c.LateModules)
	written, err := json.Marshal(c.Plan)
	if err != nil {
		return nil, err
	}
	add(plan.File, 0o600, written)
	var all bytes.Buffer
	err = cpio.Write(&all, entries)
	return all.Bytes(), err
}
