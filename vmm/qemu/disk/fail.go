package disk

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// The nodes of Fail:
//
//	top ── failing ── logger ── middle
//	                    │
//	                   side ── blkdebug ── void
//
// failing is a blkdebug filter, which fails reads and writes. If it failed flushes, too, top could not be switched any
// more. So a blklogwrites filter fails them, because it cannot write the first sector of its log, which it does at
// each flush. To switch side ends that. QEMU does not pass on a flush that follows no write.
const (
	failing = "-failing"
	side    = "-side"
	void    = "-void"
)

// endless is a size of a log and a number of its entries that no guest reaches.
const endless = 1 << 52

// errorRule is BlkdebugInjectErrorOptions in qapi/block-core.json.
type errorRule struct {
	Event  string     `json:"event"`
	Type   string     `json:"iotype"`
	Errno  unix.Errno `json:"errno"`
	Sector *int64     `json:"sector,omitempty"` // nil: all
	State  int        `json:"state,omitempty"`  // 0: any
}

// failAll returns the rules by which blkdebug fails all requests of some types from the start.
func failAll(errno unix.Errno, types ...string) (rules []errorRule) {
	for _, t := range types {
		rules = append(rules, errorRule{Event: "none", Type: t, Errno: errno})
	}
	return rules
}

func (r *rack) canFail(ctx context.Context, f Fault) error {
	io := f.IO
	if err := f.Sample.check(io); err != nil {
		return err
	}
	if r.failing() {
		return fmt.Errorf("%w: another fault fails its requests", vmm.ErrDiskBusy)
	}
	for _, key := range []string{"werror", "rerror"} {
		var policy string
		if err := property(ctx, r, key, &policy); err != nil {
			return err
		}
		if policy == "stop" && (io == "" || (io == Reads) == (key == "rerror")) {
			return fmt.Errorf("%w: with %s: stop, an error would pause the guest instead of reaching it; "+
				"give the disk werror: report and rerror: report", vmm.ErrUnsupported, key)
		}
	}
	return r.needDrivers(ctx, io.selects(Flushes) && f.Sample.all())
}

func (r *rack) fail(ctx context.Context, f Fault) error {
	if err := r.mount(ctx); err != nil {
		return err
	}
	var calls []*qmp.Call
	node := &options{Driver: "blkdebug", Name: r.id + failing, Discard: "unmap", Image: r.ref(middle)}
	io := f.IO
	if !f.Sample.all() {
		node.Errors, node.States = f.Sample.rules(io)
		return r.rewire(ctx, addNode(node), switchRelay(r.id+top, node.Name))
	}
	if io.selects(Reads) {
		node.Errors = failAll(unix.EIO, "read")
	}
	if io.selects(Writes) {
		node.Errors = append(node.Errors, failAll(unix.EIO, "write", "write-zeroes", "discard")...)
	}
	if io.selects(Flushes) {
		first := failAll(unix.EIO, "write")
		first[0].Sector = new(int64)
		calls = append(calls,
			addNode(&options{Driver: "null-co", Name: r.id + void, Size: endless}),
			addNode(relay(r.id+side, &options{Driver: "blkdebug", Errors: first, Image: r.ref(void)})))
		node.Image = &options{
			Driver: "blklogwrites", Discard: "unmap", File: r.ref(middle), Log: r.ref(side), Interval: endless,
		}
	}
	return r.rewire(ctx, append(calls, addNode(node), switchRelay(r.id+top, node.Name))...)
}

// stopFailing returns the commands that bypass the filter. QEMU refuses the first if no flushes fail.
func (r *rack) stopFailing() []*qmp.Call {
	return []*qmp.Call{switchRelay(r.id+side, r.id+void), switchRelay(r.id+top, r.id+middle)}
}

func (r *rack) endFailing(ctx context.Context) error {
	calls := r.stopFailing()
	if !r.graph.has(r.id + side) {
		calls = calls[1:]
	}
	return r.rewire(ctx, calls...)
}
