package member

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/vmm"
)

// endFlushesBudget bounds how long the end of a round waits for a guest's disks. It usually takes
// some milliseconds.
const endFlushesBudget = 2 * time.Second

// listDisks adds the disks in a guest's specification to its report. They have been flushed, so
// they keep their sizes until endFlushes.
func (s *session) listDisks(ctx context.Context, g *guestCut) error {
	if len(g.Spec.Disks) == 0 {
		return nil
	}
	sizes, err := g.Machine.DiskSizes(ctx)
	for _, d := range g.Spec.Disks {
		g.report.Disks = append(g.report.Disks, &api.DiskReport{
			Name: d.Name, SizeBytes: uint64(sizes[d.Name]), Image: d.Image, Path: d.Path, ReadOnly: d.ReadOnly,
		})
	}
	return guest.MachineFault(err)
}

// endFlushes lets operators resize the guests' disks again. The round does not depend on it.
func (s *session) endFlushes() {
	if s.standing() { // resuming the guests is more urgent
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), endFlushesBudget)
	defer cancel()
	_ = s.each(ctx, "end flushes", func(ctx context.Context, g *guestCut) error {
		if err := g.Machine.EndFlushes(ctx); err != nil && !errors.Is(err, vmm.ErrGone) {
			s.node.Host.Log.Warn("a guest's disks cannot be resized before its next checkpoint", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		}
		return nil
	})
}

// reportDisks completes a guest's report when its disks are stored.
func (s *session) reportDisks(g *guestCut) {
	r := g.report
	var reasons []string
	whole := map[string][]string{} // names of disks, by reason
	for _, v := range g.volumes {
		for _, o := range v.stored {
			if o.kind != storage.KindDiskData && o.kind != storage.KindDisk {
				continue
			}
			i := slices.IndexFunc(r.Disks, func(d *api.DiskReport) bool { return d.Name == o.name })
			if i < 0 { // the specification of an adopted guest has no disks
				i, r.Disks = len(r.Disks), append(r.Disks, &api.DiskReport{Name: o.name, SizeBytes: uint64(o.image.Ref.Size)})
			}
			r.Disks[i].DataBytes = uint64(o.dataBytes)
			if why := s.whyWhole(g, v, o); why != "" {
				if whole[why] == nil {
					reasons = append(reasons, why)
				}
				whole[why] = append(whole[why], o.name)
			}
		}
	}
	for i, why := range reasons {
		reasons[i] = strings.Join(whole[why], ", ") + ": " + why
	}
	r.DisksFullReason = strings.Join(reasons, "; ")
}

// whyWhole says why all data of a disk was read. It is empty if only the changes were.
func (s *session) whyWhole(g *guestCut, v *volume, disk stored) string {
	if why := g.draft.Whole(v.way, pages.Object{Kind: disk.kind, Name: disk.name}); why == pages.First {
		return string(why) + " since " + origins[g.Origin]
	} else if why != "" {
		return string(why)
	}
	if source, ok := v.objects[0].Source.(capture.Forgetful); ok {
		return source.Lost()
	}
	return ""
}

var origins = map[guest.Origin]string{
	guest.Started:   "the cluster was started",
	guest.Restored:  "the cluster was restarted",
	guest.Inherited: "the node's agent was restarted",
}
