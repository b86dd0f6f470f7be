package blockdev

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"

	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

const (
	named = "/machine/peripheral/" // the place of devices with an id in QEMU's object tree

	// maxBuses bounds the way from a disk to the machine. A SCSI disk behind a PCI switch needs seven.
	maxBuses = 32
)

// device is what the guest sees of a disk.
type device struct {
	kind     string // QEMU's type
	id       string // empty if it has none
	address  string // see Disk.Address
	shared   bool   // it allows other writers
	threaded bool   // it or its controller has an iothread
}

// inspect examines a device and the controllers above it. name is its path or its id.
func inspect(ctx context.Context, mon *monitor.Monitor, name string) (d device, err error) {
	if !path.IsAbs(name) {
		name = named + name
	}
	if below, ok := strings.CutPrefix(name, named); ok {
		d.id, _, _ = strings.Cut(below, "/")
	}
	for depth := range maxBuses {
		p, err := readProperties(ctx, mon, name)
		if err != nil {
			return d, err
		}
		if depth == 0 {
			d.kind, d.shared = p.kind, p.shared
		}
		if p.bus == "" || path.Base(p.bus) == "sysbus" {
			return d, nil
		}
		d.threaded = d.threaded || p.thread != "" || len(p.threads) > 0
		d.address = path.Join(p.position(), d.address)
		name = path.Dir(p.bus) // a bus is a child of its controller
	}
	return d, errors.New("too many buses lead to it")
}

// properties are those of one device. The ones that it lacks are zero.
type properties struct {
	kind, bus, thread string
	shared            bool
	threads           []json.RawMessage
	numbers           [len(positions)]any
}

// positions are the properties that distinguish the devices on a bus: of PCI, SCSI, IDE and USB.
var positions = [...]string{"addr", "channel", "scsi-id", "lun", "unit", "port"}

func readProperties(ctx context.Context, mon *monitor.Monitor, device string) (*properties, error) {
	p := &properties{}
	wanted := map[string]any{"type": &p.kind, "parent_bus": &p.bus, "share-rw": &p.shared, "iothread": &p.thread, "iothread-vq-mapping": &p.threads}
	for i, name := range positions {
		wanted[name] = &p.numbers[i]
	}
	var list []struct{ Name string }
	if err := mon.Execute(ctx, "qom-list", map[string]string{"path": device}, &list); err != nil {
		return nil, err
	}
	var calls []*qmp.Call
	for _, l := range list {
		if into := wanted[l.Name]; into != nil {
			calls = append(calls, &qmp.Call{Name: "qom-get", Arguments: map[string]string{"path": device, "property": l.Name}, Result: into})
		}
	}
	return p, mon.Batch(ctx, calls...)
}

// position returns the name of the device's bus, and its place on it.
func (p *properties) position() string {
	s := path.Base(p.bus)
	for i, n := range p.numbers {
		if n != nil && n != "" {
			s += fmt.Sprintf(",%s=%v", positions[i], n)
		}
	}
	return s
}
