// Package served lets QEMU reach an image file through an NBD server at first, and switches to the
// file itself while the guest runs.
//
//	at first:  format ── switch ── NBD client        afterwards:  format ── switch ── file
//
// The switch is a raw node, whose child blockdev-reopen can replace. The nodes above it, and so the
// guest's device, bitmaps and snapshots, stay as they are.
package served

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// SocketName is the name of the server's socket in its directory.
const SocketName = "nbd.sock"

const (
	// reconnectSeconds is how long QEMU holds requests while it has no connection: ten years. After
	// that, the guest would get I/O errors.
	reconnectSeconds = 10 * 365 * 24 * 3600

	// openSeconds is how long QEMU tries to connect when it starts. That is enough to replace a server
	// that dies or hangs at this moment. QEMU has the option since 7.0.
	openSeconds = 30

	// cleanupTime limits how long we wait for QEMU to give up its spare descriptor of the file.
	cleanupTime = 2 * time.Second
)

// Layer is an image file that a server exports.
type Layer struct {
	// FD is the number of QEMU's descriptor of the directory with the socket. QEMU needs no permission
	// on the directories above, and finds the socket of a new server, too.
	FD       int
	ReadOnly bool
	NoFlush  bool
}

// Parts of the names of a layer's nodes.
const (
	switchNode = "switch"
	clientNode = "nbd"
	fileNode   = "file"
)

func (l Layer) name(part string) string { return fmt.Sprintf("served%d-%s", l.FD, part) }

// IsClient reports whether a node is the NBD client of a layer, which exists until the switch.
func IsClient(node string) bool {
	return strings.HasPrefix(node, "served") && strings.HasSuffix(node, "-"+clientNode)
}

// node returns the BlockdevOptions of a node, with one option of its driver.
func (l Layer) node(part, driver, option string, value any) map[string]any {
	n := map[string]any{
		"driver": driver, "node-name": l.name(part), option: value,
		"read-only": l.ReadOnly, "cache": map[string]any{"no-flush": l.NoFlush},
	}
	if !l.ReadOnly {
		n["discard"] = "unmap"
	}
	return n
}

// Blockdev returns the BlockdevOptions that stand for the file when QEMU starts.
func (l Layer) Blockdev() map[string]any {
	client := l.node(clientNode, "nbd", "server", map[string]any{"type": "unix", "path": fmt.Sprintf("/proc/self/fd/%d/%s", l.FD, SocketName)})
	client["reconnect-delay"], client["open-timeout"] = reconnectSeconds, openSeconds
	return l.node(switchNode, "raw", "file", client)
}

// Switch makes QEMU use f instead of the server. It asks QEMU what exists, so it can be repeated.
//
// Preconditions: the server answers, and never changes the size of the file. QEMU notes the size some
// time before the switch, and would read zeros beyond it.
func (l Layer) Switch(ctx context.Context, mon *monitor.Monitor, f *os.File) error {
	type node struct {
		Name string `json:"node-name"`
	}
	var nodes []node
	if err := mon.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return err
	}
	if !slices.Contains(nodes, node{l.name(clientNode)}) { // QEMU has removed it at the switch
		return nil
	}
	if !slices.Contains(nodes, node{l.name(fileNode)}) {
		if err := l.addFile(ctx, mon, f); err != nil {
			return err
		}
	}
	return mon.Execute(ctx, "blockdev-reopen", map[string]any{"options": []any{l.node(switchNode, "raw", "file", l.name(fileNode))}}, nil)
}

func (l Layer) addFile(ctx context.Context, mon *monitor.Monitor, f *os.File) error {
	client, err := mon.Client(ctx)
	if err != nil {
		return err
	}
	set, err := client.AddFD(ctx, f)
	if err != nil {
		return mon.Explain(ctx, err)
	}
	err = mon.Batch(ctx, &qmp.Call{Name: "blockdev-add", Arguments: l.node(fileNode, "file", "filename", fmt.Sprintf("/dev/fdset/%d", set.ID))})
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	return errors.Join(err, mon.Explain(ctx, client.RemoveFD(ctx, set))) // the node keeps the file open
}
