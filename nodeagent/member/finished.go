package member

import (
	"context"
	"fmt"
	"os"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/round"
	"fermata/vmm/descriptor"
	"fermata/vmm/qcow2"
)

// setFinishedAside notes the guests that have powered off, in a session that has its other guests. They take no
// part in the cut, so their cards leave the data plane.
func (s *session) setFinishedAside() error {
	for _, g := range s.cluster.Finished() {
		if slices.ContainsFunc(s.guests, func(cut *guestCut) bool { return cut.Guest == g }) {
			continue // it has powered off a moment ago, and its cut will fail
		}
		if err := s.node.Wire.LeaveGuest(g); err != nil {
			return fmt.Errorf("guest %s: %w", g.Spec.Name, err)
		}
		report := &api.GuestReport{Name: g.Spec.Name, Node: s.node.Host.Node, Mode: api.ModePoweredOff}
		s.finished = append(s.finished, &guestCut{Guest: g, report: report})
	}
	return nil
}

// leaveOutLost closes the links to the lost nodes that a round leaves out, and opens those to nodes that are back. No
// marker comes from a lost node, and its link would fill up and block the guests that send to it.
func (w *worker) leaveOutLost(a round.Action) error {
	if !a.Options.LeavesOut && !w.leftOut {
		return nil
	}
	err := w.rounds.node.Wire.KeepPeers(w.rounds.cluster, func(node string) bool {
		return !a.Options.LeavesOut || slices.Contains(a.Members, round.NodeID(node))
	})
	w.leftOut = a.Options.LeavesOut || err != nil
	return err
}

// chooseOverlays gives a finished guest a volume for each of its overlays.
func (g *guestCut) chooseOverlays() {
	for _, d := range g.Spec.Disks {
		if d.ReadOnly {
			continue
		}
		g.disks = append(g.disks, guest.Disk{Name: d.Name, Overlay: hostfile.OverlayPath(g.Dir, d.Name)})
		g.volumes = append(g.volumes, &volume{way: pages.Fixed, instant: capture.Nothing{}})
	}
}

// persistFinished stores the disks of a finished guest.
func (s resumedSession) persistFinished(
	ctx context.Context, g *guestCut, meter *storage.Meter,
) (_ *api.GuestImage, err error) {
	if err := s.awaitOverlays(ctx, g.Guest); err != nil {
		return nil, err
	}
	image := &api.GuestImage{Guest: g.Spec.Name, PoweredOff: true}
	image.Files, err = s.basesOf(ctx, g)
	if err != nil {
		return nil, err
	}
	for _, d := range g.Spec.Disks {
		report := &api.DiskReport{Name: d.Name, Image: d.Image, Path: d.Path, ReadOnly: d.ReadOnly}
		g.report.Disks = append(g.report.Disks, report)
		i := slices.IndexFunc(g.disks, func(written guest.Disk) bool { return written.Name == d.Name })
		if i < 0 {
			continue
		}
		if err := s.storeOverlay(ctx, g, g.volumes[i], g.disks[i].Overlay, report, meter); err != nil {
			return nil, fmt.Errorf("disk %s: %w", d.Name, err)
		}
		g.volumes[i].addTo(image, g.report)
	}
	g.cutConsole()
	if err := s.includeConsole(ctx, g, image); err != nil {
		return nil, err
	}
	return image, s.includeBases(ctx, g, image, meter)
}

// storeOverlay stores the overlay at path, and completes the report of its disk.
func (s resumedSession) storeOverlay(
	ctx context.Context, g *guestCut, v *volume, path string, report *api.DiskReport, meter *storage.Meter,
) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // we have only read from it
	header, err := qcow2.Read(f)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	data, err := descriptor.Data(f, 0, info.Size())
	if err != nil {
		return err
	}
	var size int64 // without the hole that a quota leaves at the end
	for e := range data.All() {
		size = min(e.End(), info.Size())
	}
	report.SizeBytes, report.DataBytes = uint64(header.Size), uint64(data.Bytes())
	meter.Grow(uint64(data.Bytes()))
	source := unchanging{repository.SectionOf(f, 0, size, data)}
	return s.store(ctx, g, v, capture.Object{Kind: storage.KindDisk, Name: report.Name, Source: source},
		repository.PutOptions{Progress: meter.Sparse(size, data.Bytes()), Background: s.paced})
}

// unchanging is a source that only its first checkpoint has to read.
type unchanging struct{ repository.Source }

// Changed implements repository.Tracked.
func (unchanging) Changed() extent.Set { return extent.Set{} }

// Urgent implements repository.Tracked.
func (unchanging) Urgent() (off int64, ok bool) { return 0, false }
