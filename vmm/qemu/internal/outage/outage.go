// Package outage lets a guest outlast the failure of the file system that holds one of its read-only images.
//
//	format ── (quorum) ─┬─ switch ── file
//	                    └─ (blkdebug ── null)
//
// The switch is a raw node, whose child blockdev-reopen can replace. That is needed after a remount, which leaves the
// old descriptor dead for good.
//
// QEMU must stop the guest when the file fails, also during a write, which may have to read the rest of its cluster.
// But it has one policy for all errors of a disk, and injected faults must reach the guest. The policy "enospc" tells
// two kinds apart. So a quorum repeats each failed read on a node that answers ENOSPC, and returns that error
// (read_fifo_child in block/quorum.c). We call such a layer marked.
package outage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/vmm/qmp"
)

// Label marks the sets of descriptors through which QEMU has opened the files of layers.
const Label = "fermata-image"

const sectorBytes = 512

// Layer is one read-only image file of a disk.
type Layer struct {
	FD     int   // the number of its first descriptor in QEMU, and of the set with that
	Size   int64 // of the file, in bytes
	Device bool  // the file is a block device
	Marked bool
}

// Switch returns the name of the node by which QEMU reports the errors of a marked layer.
func (l Layer) Switch() string { return fmt.Sprintf("image%d", l.FD) }

func node(driver string, options map[string]any) map[string]any {
	options["driver"], options["read-only"] = driver, true
	return options
}

// file returns the BlockdevOptions of the file in a set of descriptors. Whoever has opened it has locked it, if that
// is possible. QEMU would refuse a file system without locks.
func (l Layer) file(set int) map[string]any {
	driver := "file"
	if l.Device {
		driver = "host_device"
	}
	return node(driver, map[string]any{"filename": fmt.Sprintf("/dev/fdset/%d", set), "locking": "off"})
}

func (l Layer) switchTo(file any) map[string]any {
	return node("raw", map[string]any{"node-name": l.Switch(), "file": file})
}

// Blockdev returns the BlockdevOptions that stand for the file when QEMU starts.
func (l Layer) Blockdev() map[string]any {
	if l.Marked {
		return mark(l.switchTo(l.file(l.FD)), l.Size)
	}
	return l.switchTo(l.file(l.FD))
}

func mark(image map[string]any, size int64) map[string]any {
	// The children of a quorum must have the same size, and it reports a hole only where all have one.
	null := node("null-co", map[string]any{"size": (size + sectorBytes - 1) &^ (sectorBytes - 1), "read-zeroes": true})
	full := node("blkdebug", map[string]any{
		"image": null, "inject-error": []any{map[string]any{"event": "none", "iotype": "read", "errno": int(unix.ENOSPC)}},
	})
	return node("quorum", map[string]any{"children": []any{image, full}, "vote-threshold": 1, "read-pattern": "fifo"})
}

// CanMark reports whether a QEMU has the drivers for marked layers. RHEL's has not. It leaves a node behind.
func CanMark(ctx context.Context, qemu *qmp.Client) (bool, error) {
	trial := mark(node("null-co", map[string]any{"size": sectorBytes}), sectorBytes)
	trial["node-name"] = "trial"
	err := qemu.Execute(ctx, "blockdev-add", trial, nil)
	if _, refused := errors.AsType[*qmp.Error](err); refused {
		return false, nil
	}
	return err == nil, err
}

// Replace makes QEMU read the layer from f, which must have the same content. The nodes above the switch stay as they
// are, with their caches and bitmaps. Replace also removes what an interrupted call has left. Call Release afterwards.
//
// Preconditions: no request to the layer is in flight, because QEMU's main loop would wait for it.
func (l Layer) Replace(ctx context.Context, qemu *qmp.Client, f *os.File) error {
	var nodes []struct {
		Name string `json:"node-name"`
	}
	if err := qemu.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return err
	}
	set, err := qemu.AddLabelledFD(ctx, f, Label)
	if err != nil {
		return err
	}
	prefix := l.Switch() + "-"
	file, name := l.file(set.ID), prefix+rand.Text()[:12] // a name has at most 31 characters
	file["node-name"] = name
	if err := qemu.Execute(ctx, "blockdev-add", file, nil); err != nil {
		return err
	}
	if err := qemu.Execute(ctx, "blockdev-reopen", map[string]any{"options": []any{l.switchTo(name)}}, nil); err != nil {
		return err
	}
	for _, old := range nodes { // QEMU removes the first file by itself
		if !strings.HasPrefix(old.Name, prefix) {
			continue
		}
		if err := qemu.Execute(ctx, "blockdev-del", map[string]string{"node-name": old.Name}, nil); err != nil {
			return err
		}
	}
	return nil
}

// Release closes QEMU's spare descriptors of the files of all layers, which would keep an old mount alive. Before
// version 9.1, that takes effect only if it is called while the guest runs (monitor_fdset_cleanup in monitor/fds.c).
func Release(ctx context.Context, qemu *qmp.Client) error { return qemu.RemoveLabelledFDs(ctx, Label) }
