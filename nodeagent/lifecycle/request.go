package lifecycle

import (
	"errors"
	"net"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// MaxGuests bounds the guests in one request. Even the largest machines of today run fewer.
const MaxGuests = 1024

// maxDevices bounds the NICs and disks of a guest, because requests come from outside. A machine
// has fewer slots on its bus.
const maxDevices = 32

// maxUplinks bounds the uplinks in one request. A specification cannot have more networks.
const maxUplinks = 64

func checkCreate(req *api.CreateGuestsRequest) error {
	switch n := len(req.GetGuests()); {
	case n == 0:
		return fault.New(fault.Invalid, "create: no guests")
	case n > MaxGuests:
		return fault.New(fault.Invalid, "create: %d guests, limit %d", n, MaxGuests)
	}
	if n := len(req.GetUplinks()); n > maxUplinks {
		return fault.New(fault.Invalid, "create: %d uplinks, limit %d", n, maxUplinks)
	}
	if n := len(req.Images); n != 0 && n != len(req.Guests) {
		return fault.New(fault.Invalid, "create: %d images for %d guests", n, len(req.Guests))
	}
	if req.Epoch == 0 {
		return fault.New(fault.Invalid, "create: epoch missing")
	}
	var errs []error
	names := map[string]bool{}
	for i, spec := range req.Guests {
		errs = append(errs, checkGuest(spec))
		if names[spec.GetName()] {
			errs = append(errs, fault.New(fault.Invalid, "create: guest %s: given twice", spec.GetName()))
		}
		names[spec.GetName()] = true
		if len(req.Images) > 0 && req.Images[i].GetGuest() != spec.GetName() {
			errs = append(errs, fault.New(fault.Invalid, "create: image %d is of guest %q, not %q", i, req.Images[i].GetGuest(), spec.GetName()))
		}
	}
	return errors.Join(errs...)
}

// checkGuest refuses specifications whose creation would do work before the driver refuses them.
func checkGuest(spec *api.GuestSpec) error {
	errs := []error{guest.CheckName("guest", spec.GetName()), ownerOf(spec).checkSpec(spec)}
	invalid := func(format string, args ...any) {
		errs = append(errs, fault.New(fault.Invalid, "guest "+spec.GetName()+": "+format, args...))
	}
	if n := len(spec.GetNics()) + len(spec.GetDisks()); n > maxDevices {
		invalid("%d cards and disks, limit %d", n, maxDevices)
		return errors.Join(errs...)
	}
	names := map[string]bool{}
	for _, n := range spec.GetNics() {
		errs = append(errs, guest.CheckName("card", n.GetName()), guest.CheckName("network", n.GetNetwork()))
		if n.GetBridge() != "" {
			errs = append(errs, guest.CheckName("bridge", n.GetBridge()))
		}
		if n.GetKernel() && n.GetBridge() != "" {
			invalid("card %s: it is on a bridge, and has the transport kernel", n.GetName())
		}
		if n.GetQueues() > kernelnet.MaxQueues {
			invalid("card %s: %d queues, limit %d", n.GetName(), n.GetQueues(), kernelnet.MaxQueues)
		}
		if mac, err := net.ParseMAC(n.GetMac()); err != nil || len(mac) != 6 {
			invalid("card %s: %q is not a MAC address", n.GetName(), n.GetMac())
		}
		if names["card "+n.GetName()] {
			invalid("card %s: given twice", n.GetName())
		}
		names["card "+n.GetName()] = true
	}
	for _, d := range spec.GetDisks() {
		errs = append(errs, guest.CheckName("disk", d.GetName()))
		if err := d.Check(); err != nil {
			invalid("disk %s: %v", d.GetName(), err)
		}
		if _, err := storedBase(d); err != nil && d.GetImage() != "" {
			invalid("disk %s: %v", d.GetName(), err)
		}
		if names["disk "+d.GetName()] {
			invalid("disk %s: given twice", d.GetName())
		}
		names["disk "+d.GetName()] = true
	}
	return errors.Join(errs...)
}
