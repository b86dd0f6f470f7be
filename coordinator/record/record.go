// Package record translates between the messages about a checkpoint that nodes and
// operators exchange (protocol/api) and its commit record in the repository
// (imageio/manifest). The manifest holds everything that is reported when a checkpoint is
// taken, so the same report can be produced years later from the repository alone.
//
// The package only computes and checks. It does no I/O.
package record

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// Keys of manifest.Stats.TimingsUS.
const (
	timingSkew     = "skew"
	timingResumed  = "resumed"
	timingDurable  = "durable"
	timingEstimate = "estimate"
)

// Taken holds everything that goes into the manifest of a new checkpoint.
type Taken struct {
	Cluster string
	Epoch   uint64
	Label   string
	Request string // ID of the operator's request; empty: none
	Spec    []byte // canonical YAML
	Fence   *api.Fence
	Images  []*api.NodeImage // one of each member, checked by CheckImage
	Carried Carried
	Adopted []string // guests whose QEMU somebody else has started
	Descent Descent

	ChannelsRecorded bool
	Cut              round.Cut
	Networks         []string // networks on the fabric
	Unrecorded       []string // networks that are bridges of the nodes
	OffFabric        []string // guests with networks of their own

	Begun    time.Time     // when the operator's request arrived
	Resumed  time.Time     // when all guests ran again
	Estimate time.Duration // of the time from Begun until the checkpoint is durable; 0: none

	GuestTimeout time.Duration // see spec.Policies
}

// summary is the manifest's report, which package manifest does not interpret.
type summary struct {
	FramesRecorded uint64 `json:"frames_recorded"`
	FramesMissing  uint64 `json:"frames_missing,omitempty"`
	QEMUVersion    string `json:"qemu_version"`
	Cut            string `json:"cut"`
	Request        string `json:"request,omitempty"` // ID of the request that led to the checkpoint

	GuestTimeoutUS uint64 `json:"guest_timeout_us,omitempty"`

	AdoptedOff []string `json:"adopted_off,omitempty"` // adopted guests that have powered off

	Descent
}

// networks describes the cluster's networks in a manifest.
type networks struct {
	Recorded   []string `json:"recorded"`             // their frames in flight are part of the checkpoint
	Unrecorded []string `json:"bypassed,omitempty"`   // bridges of the nodes, whose frames are not part of it
	OffFabric  []string `json:"off_fabric,omitempty"` // guests with networks of their own, whose frames are not part of it
}

// Manifest returns the commit record. Only SetDurable is still to be called.
func Manifest(t Taken) (*manifest.Manifest, error) {
	m := &manifest.Manifest{
		Cluster: t.Cluster, Epoch: t.Epoch, CreatedUnixNS: t.Begun.UnixNano(), Label: t.Label, Spec: t.Spec,
		FenceToken: t.Fence.GetToken(), ChannelsRecorded: t.ChannelsRecorded,
		Stats: manifest.Stats{TimingsUS: map[string]uint64{
			timingResumed: micros(t.Resumed.Sub(t.Begun)),
		}},
	}
	if t.Estimate > 0 {
		m.Stats.TimingsUS[timingEstimate] = micros(t.Estimate)
	}
	sum := summary{Cut: t.Cut.String(), Request: t.Request, GuestTimeoutUS: micros(t.GuestTimeout), Descent: t.Descent}
	var stops []int64
	var versions []string
	for _, image := range t.Images {
		m.Packs = append(m.Packs, image.GetPacks()...)
		m.Stats.StoredBytes += image.GetStoredBytes()
		m.Stats.NewBytes += image.GetNewUniqueBytes()
		sum.FramesMissing += image.GetFramesMissing()
		versions = append(versions, image.GetQemuVersion())
		for _, g := range image.GetGuests() {
			report := reportOf(image, g.GetGuest())
			m.Stats.RawBytes += report.GetRawBytes()
			m.Stats.NonZeroBytes += report.GetNonZeroBytes()
			sum.FramesRecorded += report.GetFramesRecorded()
			if !g.GetPoweredOff() {
				stops = append(stops, report.GetStoppedUnixNs())
			}
			guest, err := guestOf(image.GetNode(), g, report)
			if err != nil {
				return nil, fmt.Errorf("guest %s: %w", g.GetGuest(), err)
			}
			m.Guests = append(m.Guests, guest)
		}
	}
	if err := t.Carried.addTo(m); err != nil {
		return nil, err
	}
	m.Stats.TimingsUS[timingSkew] = skew(stops)
	slices.SortFunc(m.Guests, func(a, b manifest.Guest) int { return cmp.Compare(a.Name, b.Name) })
	m.Packs, sum.AdoptedOff = sortedSet(m.Packs), offAmong(m, t.Adopted)
	sum.QEMUVersion = strings.Join(sortedSet(versions), ", ")
	nets := networks{OffFabric: t.OffFabric, Unrecorded: t.Unrecorded}
	if t.ChannelsRecorded {
		nets.Recorded = t.Networks
	}
	var err error
	if m.Networks, err = json.Marshal(nets); err != nil {
		return nil, fmt.Errorf("encode networks: %w", err)
	}
	if m.Report, err = json.Marshal(sum); err != nil {
		return nil, fmt.Errorf("encode report: %w", err)
	}
	return m, nil
}

// SetDurable records how long it took, from the operator's request, until everything but
// the manifest was durable. The manifest is one small file and cannot contain the time at
// which it became durable itself.
func SetDurable(m *manifest.Manifest, d time.Duration) {
	m.Stats.TimingsUS[timingDurable] = micros(d)
}

// RequestOf returns the ID of the request that led to the checkpoint, or an empty string.
func RequestOf(m *manifest.Manifest) string {
	var sum summary
	if json.Unmarshal(m.Report, &sum) != nil {
		return "" // Checkpoint reports a damaged summary
	}
	return sum.Request
}

// Skew returns the time between the cuts of the first and the last guest of a checkpoint.
func Skew(m *manifest.Manifest) time.Duration {
	return time.Duration(m.Stats.TimingsUS[timingSkew]) * time.Microsecond
}

// skew returns the time between the first and the last stop. The timestamps come from the
// nodes' clocks, so across nodes the result is only as good as their synchronisation.
func skew(stops []int64) uint64 {
	if len(stops) == 0 {
		return 0
	}
	return micros(time.Duration(slices.Max(stops) - slices.Min(stops)))
}

func micros(d time.Duration) uint64 { return uint64(max(d, 0).Microseconds()) }

func sortedSet(s []string) []string {
	s = slices.Clone(s)
	slices.Sort(s)
	return slices.Compact(s)
}

func guestOf(node string, g *api.GuestImage, report *api.GuestReport) (manifest.Guest, error) {
	out := manifest.Guest{Name: g.GetGuest(), Node: node, Machine: g.GetMachine(), PoweredOff: g.GetPoweredOff()}
	for _, o := range g.GetObjects() {
		id, err := idOf(o)
		if err != nil {
			return out, err
		}
		out.Objects = append(out.Objects, manifest.Object{
			Kind: manifest.Kind(o.GetKind()), Name: o.GetName(), ID: id, SizeBytes: o.GetSizeBytes(), Count: o.GetCount(),
			Guide: o.GetGuide(),
		})
	}
	for _, f := range g.GetFiles() {
		out.Files = append(out.Files, manifest.File{
			Disk: f.GetDisk(), Path: f.GetPath(), SizeBytes: f.GetSizeBytes(), ModifiedUnixNS: f.GetModifiedUnixNs(), SHA256: hex.EncodeToString(f.GetSha256()),
		})
	}
	for _, r := range g.GetExcludedMemory() {
		out.ExcludedMemory = append(out.ExcludedMemory, manifest.Range{Start: r.GetStart(), Bytes: r.GetBytes()})
	}
	var err error
	out.Report, err = encodeReport(report)
	return out, err
}

func idOf(o *api.ImageObject) (object.ID, error) {
	var id object.ID
	if len(o.GetId()) != len(id) {
		return id, fmt.Errorf("%s %q: identity of %d bytes, want %d", o.GetKind(), o.GetName(), len(o.GetId()), len(id))
	}
	copy(id[:], o.GetId())
	return id, nil
}

// CheckImage returns every problem of a node's part of a checkpoint. It must contain
// exactly the given guests, each with a report.
func CheckImage(image *api.NodeImage, guests []string) error {
	var errs []error
	want := make(map[string]bool, len(guests))
	for _, g := range guests {
		want[g] = true
	}
	for _, g := range image.GetGuests() {
		name := g.GetGuest()
		if !want[name] {
			errs = append(errs, fmt.Errorf("guest %q: not expected from this node, or listed twice", name))
			continue
		}
		delete(want, name)
		if reportOf(image, name) == nil {
			errs = append(errs, fmt.Errorf("guest %s: report missing", name))
			continue
		}
		if len(g.GetObjects()) == 0 && !g.GetPoweredOff() {
			errs = append(errs, fmt.Errorf("guest %s: no objects", name))
		}
		for _, f := range g.GetFiles() {
			if len(f.GetSha256()) != sha256.Size {
				errs = append(errs, fmt.Errorf("guest %s: %s: SHA-256 has %d bytes, want %d", name, f.GetPath(), len(f.GetSha256()), sha256.Size))
			}
		}
		for _, d := range reportOf(image, name).GetDisks() {
			if d.GetImage() != "" && baseOf(g, d.GetName()) == nil {
				errs = append(errs, fmt.Errorf("guest %s: base image of disk %s missing", name, d.GetName()))
			}
		}
		if !json.Valid(g.GetMachine()) && !g.GetPoweredOff() {
			errs = append(errs, fmt.Errorf("guest %s: machine description is not valid JSON", name))
		}
		for _, o := range g.GetObjects() {
			if _, err := idOf(o); err != nil {
				errs = append(errs, fmt.Errorf("guest %s: %w", name, err))
			}
		}
	}
	for name := range want {
		errs = append(errs, fmt.Errorf("guest %s: missing", name))
	}
	return errors.Join(errs...)
}

func reportOf(image *api.NodeImage, guest string) *api.GuestReport {
	for _, r := range image.GetReports() {
		if r.GetName() == guest {
			return r
		}
	}
	return nil
}

// Contents returns the objects of these kinds, of all guests.
func Contents(m *manifest.Manifest, kinds ...manifest.Kind) []manifest.Object {
	var objects []manifest.Object
	for _, g := range m.Guests {
		for _, o := range g.Objects {
			if slices.Contains(kinds, o.Kind) {
				objects = append(objects, o)
			}
		}
	}
	return objects
}

// Image returns what a node needs to restore a guest.
func Image(g manifest.Guest) *api.GuestImage {
	image := &api.GuestImage{Guest: g.Name, Machine: g.Machine, PoweredOff: g.PoweredOff}
	if report, err := decodeReport(g); err == nil { // a restart does not need it
		image.CapturedLive = report.GetMode() == round.ModeLive.String()
	}
	for _, o := range g.Objects {
		image.Objects = append(image.Objects, &api.ImageObject{
			Kind: string(o.Kind), Name: o.Name, Id: slices.Clone(o.ID[:]), SizeBytes: o.SizeBytes, Count: o.Count,
			Guide: o.GuideHere(),
		})
	}
	for _, r := range g.ExcludedMemory {
		image.ExcludedMemory = append(image.ExcludedMemory, &api.MemoryRange{Start: r.Start, Bytes: r.Bytes})
	}
	for _, f := range g.Files {
		sum, err := hex.DecodeString(f.SHA256)
		if err != nil {
			sum = nil // matches no file; decoding a manifest excludes this case
		}
		image.Files = append(image.Files, &api.BaseFile{
			Disk: f.Disk, Path: f.Path, SizeBytes: f.SizeBytes, ModifiedUnixNs: f.ModifiedUnixNS, Sha256: sum,
		})
	}
	return image
}
