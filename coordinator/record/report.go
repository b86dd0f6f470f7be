package record

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/round"
	"fermata/protocol/text"
)

// encodeReport encodes the report of a guest for its manifest, which does not interpret it.
// Fields may be added: missing fields read as zero, and unknown ones are ignored.
func encodeReport(r *api.GuestReport) (json.RawMessage, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(r)
	var compact bytes.Buffer
	if err == nil {
		err = json.Compact(&compact, b) // protojson inserts random spaces
	}
	if err != nil {
		return nil, fmt.Errorf("encode report: %w", err)
	}
	return compact.Bytes(), nil
}

func decodeReport(g manifest.Guest) (*api.GuestReport, error) {
	r := &api.GuestReport{}
	if len(g.Report) > 0 {
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(g.Report, r); err != nil {
			return nil, fmt.Errorf("report of guest %s: %w", g.Name, err)
		}
	}
	r.Name, r.Node = g.Name, g.Node
	return r, nil
}

// Disks describes the disks of each guest in a checkpoint, by the guest's name. Checkpoints of earlier
// versions describe none. Neither does a damaged report, which a restart does not need.
func Disks(m *manifest.Manifest) map[string][]*api.DiskReport {
	disks := map[string][]*api.DiskReport{}
	for _, g := range m.Guests {
		if r, err := decodeReport(g); err == nil {
			disks[g.Name] = r.GetDisks()
		}
	}
	return disks
}

// Checkpoint returns the description of a committed checkpoint that operators see.
func Checkpoint(m *manifest.Manifest) (*api.Checkpoint, error) {
	var sum summary
	if len(m.Report) > 0 {
		if err := json.Unmarshal(m.Report, &sum); err != nil {
			return nil, fmt.Errorf("report of %s: %w", ID(m.Cluster, m.Epoch), err)
		}
	}
	var nets networks
	if len(m.Networks) > 0 {
		if err := json.Unmarshal(m.Networks, &nets); err != nil {
			return nil, fmt.Errorf("networks of %s: %w", ID(m.Cluster, m.Epoch), err)
		}
	}
	var cut round.Cut
	if sum.Cut != "" {
		var err error
		if cut, err = round.ParseCut(sum.Cut); err != nil {
			return nil, fmt.Errorf("report of %s: %w", ID(m.Cluster, m.Epoch), err)
		}
	}
	c := &api.Checkpoint{
		Id: ID(m.Cluster, m.Epoch), Cluster: m.Cluster, Epoch: m.Epoch, Label: m.Label, CreatedUnixNs: m.CreatedUnixNS,
		SkewUs: m.Stats.TimingsUS[timingSkew], ResumedUs: m.Stats.TimingsUS[timingResumed], DurableUs: m.Stats.TimingsUS[timingDurable],
		RawBytes: m.Stats.RawBytes, NonZeroBytes: m.Stats.NonZeroBytes, NewBytes: m.Stats.NewBytes, StoredBytes: m.Stats.StoredBytes,
		FramesRecorded: sum.FramesRecorded, ChannelsRecorded: m.ChannelsRecorded, QemuVersion: sum.QEMUVersion, Cut: api.CutOf(cut),
		Networks: nets.Recorded, OffFabric: nets.OffFabric, Unrecorded: nets.Unrecorded, EstimateUs: m.Stats.TimingsUS[timingEstimate],
		Since: sum.Since, Origin: sum.Origin, FramesMissing: sum.FramesMissing,
	}
	for _, g := range m.Guests {
		r, err := decodeReport(g)
		if err != nil {
			return nil, err
		}
		c.Guests = append(c.Guests, r)
		c.TakenBytes += r.GetTakenBytes()
		c.FramesDiscarded += r.GetFramesDiscarded()
	}
	c.Warnings = append(warnings(c.Guests, sum.GuestTimeoutUS), disksLeftOut(sum.AdoptedOff)...)
	return c, nil
}

// warnings returns at most one warning of each kind, however many guests it applies to. timeoutUS is the
// guests' own timeout, or 0.
func warnings(guests []*api.GuestReport, timeoutUS uint64) (all []string) {
	add := func(texts []string) {
		if len(texts) > 1 {
			texts[0] += fmt.Sprintf(" (%d guests have such a problem)", len(texts))
		}
		all = append(all, texts[:min(len(texts), 1)]...)
	}
	var lacking, failed, late []string
	for _, g := range slices.SortedStableFunc(slices.Values(guests), func(a, b *api.GuestReport) int { return cmp.Compare(interruptionUS(b), interruptionUS(a)) }) {
		if needs := text.Shown(g.GetRestartNeeds()); needs != "" {
			lacking = append(lacking, "guest "+g.GetName()+lackWords+needs)
		}
		if g.GetHookProblem() != "" {
			failed = append(failed, fmt.Sprintf("guest %s: %s", g.GetName(), text.Shown(g.GetHookProblem())))
		}
		if us := interruptionUS(g); timeoutUS > 0 && us > timeoutUS {
			late = append(late, fmt.Sprintf("guest %s was interrupted for %s, but guest_timeout is %s",
				g.GetName(), time.Duration(us)*time.Microsecond, time.Duration(timeoutUS)*time.Microsecond))
		}
	}
	add(lacking)
	add(failed)
	add(late)
	return all
}

// interruptionUS returns how late a guest may have answered a frame: the frame waited for the guest's cut and
// during its silence, and then the guest waited for a page.
func interruptionUS(g *api.GuestReport) uint64 {
	return g.GetEarlyUs() + max(g.GetSilentUs(), g.GetPauseUs()) + g.GetLongestWaitUs()
}

// ID returns the name of a checkpoint, CLUSTER@EPOCH.
func ID(cluster string, epoch uint64) string {
	return round.ID{Cluster: cluster, Epoch: round.Epoch(epoch)}.String()
}

const lackWords = " cannot be restarted without "

// IsLack reports whether a warning of a checkpoint says that a base image is missing.
func IsLack(warning string) bool { return strings.Contains(warning, lackWords) }
