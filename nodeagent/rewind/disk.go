package rewind

import (
	"bytes"
	"context"
	"errors"
	"sync"

	"fermata/imageio/extent"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu/disk"
)

// diskTarget is the data of a disk in the checkpoint.
type diskTarget struct {
	*target
	own extent.Set // the parts that it describes; the others are those of the base image
}

// changed returns the parts in which the disk may differ from the checkpoint. Elsewhere, both have the content of the
// same origin, or that of the base image.
func (t *diskTarget) changed(w *disk.Rewriter) extent.Set {
	parts := w.Written.Union(t.differs).Union(w.WasOwn.Subtract(t.own)).Union(t.own.Subtract(w.WasOwn))
	neither := extent.Of(extent.Extent{Len: w.Size}).Subtract(w.Own.Union(t.own))
	return parts.Subtract(neither).RoundOut(qcow2.ClusterBytes).Within(extent.Extent{Len: w.Size})
}

// fewLeaves is the most data of a disk that is kept in the Cache whole. That spares each further rollback the fifteen
// commands with which QEMU is asked what has changed.
const fewLeaves = 16

func (p *Plan) verifyDisk(ctx context.Context, t *diskTarget) error {
	disks := p.guest.Machine.Disks()
	if all := t.data(); len(leavesIn(all)) <= fewLeaves && p.eachLeaf(ctx, t.target, all, nil) == nil {
		return disks.CheckRecorded(ctx, t.name)
	}
	changes, err := disks.Changes(ctx, t.name)
	if err != nil {
		return err
	}
	return p.eachLeaf(ctx, t.target, t.changed(changes), nil)
}

// applyDisk writes the clusters of a disk that differ. A cluster that the guest has added to its overlay stays there,
// with the content of the base image.
func (p *Plan) applyDisk(ctx context.Context, t *diskTarget) (put int64, err error) {
	disks := p.guest.Machine.Disks()
	w, err := disks.Rewrite(ctx, t.name)
	if err != nil {
		return 0, err
	}
	if w.Size != t.origin.Ref.Size {
		return 0, errors.Join(fault.New(fault.Mismatch, "it was resized"), w.Close(ctx))
	}
	var mu sync.Mutex // guards w, put and the buffers
	var have, base [qcow2.ClusterBytes]byte
	parts := t.changed(w)
	err = p.eachLeaf(ctx, t.target, parts, func(leaf int64, data []byte) error {
		mu.Lock()
		defer mu.Unlock()
		for e := range parts.Within(extent.Extent{Off: leaf, Len: int64(len(data))}).All() {
			for off := e.Off; off < e.End(); off += qcow2.ClusterBytes {
				cluster := extent.Extent{Off: off, Len: min(qcow2.ClusterBytes, e.End()-off)}
				want := data[off-leaf:][:cluster.Len]
				err := w.ReadAt(ctx, have[:cluster.Len], off)
				if err == nil && !t.own.Overlaps(cluster) {
					want = base[:cluster.Len]
					err = w.ReadBase(ctx, want, off)
				}
				if err == nil && !bytes.Equal(want, have[:cluster.Len]) {
					put, err = put+cluster.Len, w.WriteAt(ctx, want, off)
				}
				if err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err := errors.Join(err, w.Close(ctx)); err != nil {
		return 0, err
	}
	return put, disks.Begin(ctx, t.name, t.own, t.data())
}

// data returns the parts of own that may hold more than zeros.
func (t *diskTarget) data() (data extent.Set) {
	for i, id := range t.origin.Leaves {
		if !id.IsZero() {
			for e := range t.own.Within(leafOf(i, t.origin.Ref.Size)).All() {
				data.Add(e)
			}
		}
	}
	return data
}
