package qemu

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu/internal/outage"
	"fermata/vmm/qemu/served"
)

// MaxBacking is the maximum length of a disk's chain of backing images.
const MaxBacking = 16

// layer is one image file of a disk: its own image or one of its backing images.
//
// QEMU gets a descriptor for every layer, and the chain is defined on its command line.
// So QEMU never follows a path in an image header, uses exactly the files that we have
// checked, and needs no permission on their directories.
type layer struct {
	Image
	readOnly bool
	noFlush  bool
	quota    uint64 // 0: none
}

// layers returns the image files of d, starting with its own.
func (d Disk) layers() []layer {
	out := []layer{{Image{d.Path, d.Format, d.Backing, d.Device, d.Server, d.Shared, d.File, d.Header}, d.ReadOnly, d.NoFlush, d.QuotaBytes}}
	for b := d.Backing; b != nil; b = b.Backing {
		out = append(out, layer{*b, true, d.NoFlush, 0})
	}
	return out
}

// servers returns the Server of each layer that has one.
func (d Disk) servers() (dirs []string) {
	for _, l := range d.layers() {
		if l.Server != "" {
			dirs = append(dirs, l.Server)
		}
	}
	return dirs
}

// firstLayerFD returns the number of the first layer's descriptor in QEMU. The layers follow
// the cards and ports. QEMU moves each descriptor to the descriptor set of the same number.
func (c Config) firstLayerFD() int { return c.portFD(len(c.ports())) }

func (c Config) diskArguments() []string {
	var args []string
	fd := c.firstLayerFD()
	for i, d := range c.Disks {
		layers := d.layers()
		var node map[string]any // of the next lower layer; nil: none
		for j := len(layers) - 1; j >= 0; j-- {
			var backing any = node
			if node != nil && (layers[j+1].Server != "" || layers[j+1].Shared != nil) {
				// Unless it is a separate node, QEMU gives it the file name in the header above
				// (bdrv_open_backing_file in block.c).
				backing = fmt.Sprintf("backing%d", fd+j)
				node["node-name"] = backing
				args = append(args, "-blockdev", jsonArgument(node))
			}
			node = layers[j].blockdev(fd+j, backing)
			if layers[j].Shared != nil {
				node["file"] = c.shared(d, layers[j], fd+j).Blockdev()
			}
		}
		for _, l := range layers {
			if l.Shared != nil {
				args = append(args, "-add-fd", fmt.Sprintf("fd=%d,set=%d,opaque=%s", fd, fd, outage.Label))
			} else if l.Server == "" {
				args = append(args, "-add-fd", fmt.Sprintf("fd=%d,set=%d", fd, fd))
			}
			fd++
		}
		node["node-name"] = blockNode(i)
		if d.NoFlush {
			node["cache"] = map[string]any{"no-flush": true} // the nodes below inherit it
		}
		args = append(args, "-blockdev", jsonArgument(node))
	}
	return args
}

// blockdev returns the layer's BlockdevOptions for QEMU. An explicit backing, even
// null, overrides the file that the image's header names.
func (l layer) blockdev(fd int, backing any) map[string]any {
	file := map[string]any{
		"driver":    "file",
		"filename":  fmt.Sprintf("/dev/fdset/%d", fd),
		"read-only": l.readOnly,
	}
	if l.Device {
		file["driver"] = "host_device"
	}
	if l.Server != "" {
		file = l.served(fd).Blockdev()
	}
	if l.quota != 0 {
		// A raw node with a size returns ENOSPC for writes beyond it
		// (raw_adjust_offset in block/raw-format.c).
		file = map[string]any{"driver": "raw", "size": l.quota, "read-only": l.readOnly, "file": file}
	}
	node := map[string]any{
		"driver":    string(l.Format),
		"read-only": l.readOnly,
		"file":      file,
	}
	if !l.readOnly {
		node["discard"] = "unmap"
		for f := file; f != nil; f, _ = f["file"].(map[string]any) {
			f["discard"] = "unmap"
		}
	}
	if l.Format == QCOW2 {
		node["backing"] = backing
	}
	return node
}

func (l layer) served(fd int) served.Layer {
	return served.Layer{FD: fd, ReadOnly: l.readOnly, NoFlush: l.noFlush}
}

// LeaveServer makes QEMU use the file of the image with this Disk.Server directly. It is idempotent.
// While the guest is paused or not started, it does nothing, and done is false.
func (m *Machine) LeaveServer(ctx context.Context, server string) (done bool, err error) {
	var layers []layer
	for _, d := range m.state.Config.Disks {
		layers = append(layers, d.layers()...)
	}
	i := slices.IndexFunc(layers, func(l layer) bool { return l.Server == server })
	if i < 0 {
		return false, fmt.Errorf("guest %s has no image with the server %s", m.Name(), server)
	}
	if status, err := m.Status(ctx); err != nil || status != vmm.StatusRunning && status != vmm.StatusIOError {
		return false, err
	}
	f, err := layers[i].open()
	if err != nil {
		return false, err
	}
	defer f.Close()
	if err := m.disks.FlushAside(ctx); err != nil { // the switch does so, too, but blocks QEMU's main loop
		return false, err
	}
	err = m.inTurn(ctx, "switch a disk of guest", func() error {
		if done = m.pause.Load() == nil; !done {
			return nil
		}
		return layers[i].served(m.state.Config.firstLayerFD()+i).Switch(ctx, m.monitor, f)
	})
	return done && err == nil, err
}

// openLayers opens the layers that the caller has not opened, and checks all of
// them. files lists all layers in the order of their descriptors. The caller must
// close the files in opened, even after an error.
func (c Config) openLayers() (files, opened []*os.File, err error) {
	for _, d := range c.Disks {
		for _, l := range d.layers() {
			f := l.File
			if f == nil {
				if f, err = l.open(); err != nil {
					return nil, opened, fmt.Errorf("disk %s: %w", d.Name, err)
				}
				opened = append(opened, f)
			}
			if err := l.check(f); err != nil {
				return nil, opened, fmt.Errorf("disk %s: image %s: %w", d.Name, l.Path, err)
			}
			if l.Server != "" {
				if f, err = os.OpenFile(l.Server, unix.O_PATH|unix.O_DIRECTORY, 0); err != nil {
					return nil, opened, fmt.Errorf("disk %s: %w", d.Name, err)
				}
				opened = append(opened, f)
			}
			files = append(files, f)
		}
	}
	return files, opened, nil
}

func (l layer) open() (*os.File, error) {
	mode := os.O_RDWR
	if l.readOnly {
		mode = os.O_RDONLY
	}
	// O_NONBLOCK keeps us from blocking if the path is a named pipe.
	return os.OpenFile(l.Path, mode|unix.O_NONBLOCK, 0)
}

// check returns an error if the image depends on files other than the configured layers.
func (l layer) check(f *os.File) error {
	if l.Format != QCOW2 {
		return nil
	}
	h, err := l.header(f)
	if err == nil {
		err = h.Check()
	}
	switch {
	case err != nil:
		return err
	case h.Backing != "" && l.Backing == nil:
		return fmt.Errorf("%w: its backing file is %q, but the configuration names none", qcow2.ErrRefused, h.Backing)
	case h.Backing == "" && l.Backing != nil:
		return fmt.Errorf("%w: it has no backing file, but the configuration names %s", qcow2.ErrRefused, l.Backing.Path)
	}
	return nil
}

func (l layer) header(f *os.File) (qcow2.Header, error) {
	if l.Header != nil {
		return *l.Header, nil
	}
	return qcow2.Read(f)
}

// OnError is QEMU's reaction when the host cannot complete a disk request.
type OnError string

const (
	// OnErrorDefault is OnErrorNoSpace for writes and OnErrorReport for reads.
	OnErrorDefault OnError = ""
	// OnErrorNoSpace stops the guest if the host has no space for a write, and reports
	// other errors to the guest. It is not valid for reads.
	OnErrorNoSpace OnError = "enospc"
	// OnErrorStop stops the guest at any error.
	OnErrorStop OnError = "stop"
	// OnErrorReport reports any error to the guest, whose file system then usually
	// becomes read-only.
	OnErrorReport OnError = "report"
)

// errorPolicy returns the part of a disk's device argument that sets its error policy.
// It omits defaults, so that the arguments still match those in checkpoints from before
// policies existed.
func (d Disk) errorPolicy() string {
	var b strings.Builder
	if d.WriteError != OnErrorDefault && d.WriteError != OnErrorNoSpace {
		b.WriteString(",werror=" + string(d.WriteError))
	}
	if d.ReadError != OnErrorDefault && d.ReadError != OnErrorReport {
		b.WriteString(",rerror=" + string(d.ReadError))
	}
	return b.String()
}
