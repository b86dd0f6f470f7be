package bench

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Report is the output of the command.
type Report struct {
	SizeBytes uint64 `json:"size_bytes"` // that each guest rewrites
	Nodes     []Node `json:"nodes"`

	Pause         Figure `json:"pause_ms"`
	StopPause     Figure `json:"stop_mode_pause_ms"`
	Lost          Figure `json:"lost_work_ms"`
	StopLost      Figure `json:"stop_mode_lost_work_ms"`
	Noise         Figure `json:"no_checkpoint_lost_work_ms"`
	EstimatedLost Figure `json:"estimated_lost_work_ms"` // what the checkpoints have reported
	Durable       Figure `json:"durable_ms"`
	Idle          Figure `json:"idle_durable_ms"` // of a checkpoint without new data: what each round costs
	IdleResumed   Figure `json:"idle_resumed_ms"` // the part of it until the guests run again
	IdleCommit    Figure `json:"idle_commit_ms"`  // the part of it that the commit takes
	Restart       Figure `json:"restart_ms"`
	Resident      Figure `json:"resident_ms"`
	EagerRestart  Figure `json:"eager_restart_ms"`

	GuestRate        Figure `json:"guest_write_mib_per_s"`
	StoreRate        Figure `json:"store_mib_per_s"`
	RestingStoreRate Figure `json:"resting_store_mib_per_s"`
	WriteRate        Figure `json:"direct_write_mib_per_s"`
	EagerRate        Figure `json:"eager_restart_mib_per_s"`
	ReadRate         Figure `json:"direct_read_mib_per_s"`
	FabricRate       Figure `json:"fabric_mib_per_s"`
	KernelRate       Figure `json:"kernel_transport_mib_per_s"`

	Lookup Figure `json:"metadata_lookup_us"`
	Create Figure `json:"metadata_create_us"`
	Commit Figure `json:"metadata_commit_us"`

	Incomplete string   `json:"incomplete,omitempty"` // in which part the run has ended early; then there is no advice
	NotLive    string   `json:"not_live,omitempty"`   // why a default checkpoint has copied memory in the pause
	Advice     []Advice `json:"advice"`
}

// Node describes a node of the benchmark.
type Node struct {
	Name                 string `json:"name"`
	Accel                string `json:"accel"`
	CPUs                 uint32 `json:"cpus"`
	Version              string `json:"version"`
	QEMUVersion          string `json:"qemu_version"`
	Kernel               string `json:"kernel"`
	Shared               bool   `json:"shared"` // it had other guests, or jobs
	HasTier              bool   `json:"has_tier"`
	HugePageBytes        uint64 `json:"huge_page_bytes"` // of memory_dir
	CaptureBytes         uint64 `json:"capture_bytes"`
	TransparentHugePages bool   `json:"transparent_huge_pages"`
	Spills               bool   `json:"spills"`
	WriteLimit           uint64 `json:"storage_bytes_per_s"` // 0: none
	Direct               bool   `json:"storage_direct"`
	NoPacing             bool   `json:"no_pacing"`
	FabricPlaintext      bool   `json:"fabric_plaintext"`
}

func newReport(p *plan) *Report {
	r := &Report{SizeBytes: p.bytes(), Advice: []Advice{}}
	for i, n := range p.nodes {
		s := p.settings[i]
		r.Nodes = append(r.Nodes, Node{
			Name: n.GetName(), Accel: accelOf(n), CPUs: n.GetCpus(), Version: n.GetVersion(),
			QEMUVersion: n.GetQemuVersion(), Kernel: n.GetKernel(), Shared: inUse(n),
			HasTier: n.GetTier().GetSizeBytes() > 0, HugePageBytes: n.GetHugePageBytes(),
			CaptureBytes: s.GetCaptureBytes(), WriteLimit: s.GetWriteBytesPerSecond(), Direct: s.GetDirect(),
			NoPacing: s.GetNoPacing(), FabricPlaintext: s.GetFabricPlaintext(),
			Spills: s.GetSpills(), TransparentHugePages: s.GetTransparentHugePages(),
		})
	}
	return r
}

// longest returns the largest time of a guest in milliseconds.
func longest(c *api.Checkpoint, us func(*api.GuestReport) uint64) (ms float64) {
	for _, g := range c.GetGuests() {
		ms = max(ms, millis(us(g)))
	}
	return ms
}

func (r *Report) addDefault(c *api.Checkpoint) {
	r.Pause.add(longest(c, (*api.GuestReport).GetPauseUs))
	r.EstimatedLost.add(longest(c, (*api.GuestReport).GetLostUs))
	r.Durable.add(millis(c.GetDurableUs()))
	r.StoreRate.add(rate(c.GetNewBytes(), c.GetDurableUs()))
	for _, g := range c.GetGuests() {
		if g.GetModeReason() != "" {
			r.NotLive = "node " + g.GetNode() + ": " + g.GetModeReason()
		}
	}
}

// addDirect adds the totals of nodes that have each written and read so many bytes at the same time.
func (r *Report) addDirect(probes []*api.StorageProbe, bytes uint64) {
	add := func(f *Figure, us func(*api.StorageProbe) uint64) {
		var most uint64
		for _, p := range probes {
			if most = max(most, us(p)); us(p) == 0 {
				f.giveUp("node " + p.GetNode() + ": " + p.GetProblem())
			}
		}
		f.add(rate(bytes*uint64(len(probes)), most))
	}
	add(&r.WriteRate, (*api.StorageProbe).GetWriteUs)
	add(&r.ReadRate, (*api.StorageProbe).GetReadUs)
}

// addMetadata adds the times of the slowest node.
func (r *Report) addMetadata(probes []*api.StorageProbe) {
	for f, ns := range map[*Figure]func(*api.MetadataTimes) uint64{
		&r.Lookup: (*api.MetadataTimes).GetLookupNs,
		&r.Create: (*api.MetadataTimes).GetCreateNs,
		&r.Commit: (*api.MetadataTimes).GetCommitNs,
	} {
		var most uint64
		for _, p := range probes {
			if most = max(most, ns(p.GetMetadata())); p.GetMetadata() == nil {
				f.giveUp("node " + p.GetNode() + ": " + cmp.Or(p.GetProblem(), "its agent or the coordinator is too old"))
			}
		}
		f.add(float64(most) / 1e3)
	}
}

// addIdle adds a checkpoint that had no new data to store.
func (r *Report) addIdle(c *api.Checkpoint) {
	r.Idle.add(millis(c.GetDurableUs()))
	r.IdleResumed.add(millis(c.GetResumedUs()))
	if c.GetCommitUs() == 0 {
		r.IdleCommit.giveUp("the coordinator has not reported it")
	}
	r.IdleCommit.add(millis(c.GetCommitUs()))
}

// cutShort returns the report of a run that has ended in a part, or nil if it has no figure yet.
func (r *Report) cutShort(part string) *Report {
	if !slices.ContainsFunc(r.rows(), func(row row) bool { return row.N > 0 }) {
		return nil
	}
	r.Incomplete = part
	for _, row := range append(r.rows(), row{Figure: &r.EstimatedLost}, row{Figure: &r.GuestRate}) {
		if row.N == 0 && row.NotMeasured == "" {
			row.giveUp(endedEarly)
		}
	}
	return r
}

const endedEarly = "the run has ended early"

// row is a line of the table.
type row struct {
	name, unit string
	*Figure
}

func (r *Report) rows() []row {
	return []row{
		{"pause", "ms", &r.Pause},
		{"pause, --mode stop", "ms", &r.StopPause},
		{"lost work", "ms", &r.Lost},
		{"lost work, --mode stop", "ms", &r.StopLost},
		{"lost work, no checkpoint", "ms", &r.Noise},
		{"until durable", "ms", &r.Durable},
		{"no new data, until durable", "ms", &r.Idle},
		{"no new data, until guests run", "ms", &r.IdleResumed},
		{"no new data, commit", "ms", &r.IdleCommit},
		{"storing", "MiB/s", &r.StoreRate},
		{"storing, guests at rest", "MiB/s", &r.RestingStoreRate},
		{"direct write", "MiB/s", &r.WriteRate},
		{"restart, until guests run", "ms", &r.Restart},
		{"restart, until all is loaded", "ms", &r.Resident},
		{"restart, --eager", "ms", &r.EagerRestart},
		{"loading, --eager", "MiB/s", &r.EagerRate},
		{"direct read", "MiB/s", &r.ReadRate},
		{"metadata, look up a name", "us", &r.Lookup},
		{"metadata, create and remove", "us", &r.Create},
		{"metadata, commit a file", "us", &r.Commit},
		{"fabric", "MiB/s", &r.FabricRate},
		{"fabric, transport kernel", "MiB/s", &r.KernelRate},
	}
}

// WriteTable implements render.Document.
func (r *Report) WriteTable(w io.Writer) error {
	var b bytes.Buffer
	var nodes, notes []string
	for _, n := range r.Nodes {
		nodes = append(nodes, n.Name+" ("+n.Accel+")")
	}
	b.WriteString(wrap("guests that rewrite "+render.Bytes(r.SizeBytes)+" each, on "+strings.Join(nodes, ", ")) + "\n")
	rows := render.NewRows("FIGURE", "UNIT", "MEDIAN", "MIN", "MAX", "N")
	for _, row := range r.rows() {
		if row.N == 0 {
			rows.Add(row.name, row.unit, "", "", "", 0)
			if row.NotMeasured != endedEarly {
				notes = append(notes, row.name+": not measured: "+row.NotMeasured)
			}
		} else {
			rows.Add(row.name, row.unit, number(row.Median), number(row.Min), number(row.Max), row.N)
		}
	}
	if err := rows.Write(&b); err != nil {
		return err
	}
	if r.Incomplete != "" {
		notes = append(notes, endedEarly+" ("+r.Incomplete+"), so figures are missing, and there is no advice")
	}
	var advice []string
	for _, a := range r.Advice {
		advice = append(advice, a.Setting+": "+a.Text)
	}
	for _, lines := range [][]string{notes, advice} {
		if len(lines) > 0 {
			b.WriteString("\n")
		}
		for _, line := range lines {
			b.WriteString(wrap(line))
		}
	}
	_, err := b.WriteTo(w)
	return err
}

func number(v float64) string {
	if math.Abs(v) < 100 {
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	return fmt.Sprintf("%.0f", v)
}

// wrap breaks text into lines for a terminal, and indents all but the first.
func wrap(text string) string {
	const columns = 80
	var done, line string
	for _, word := range strings.Fields(render.Clean(text)) {
		switch {
		case line == "":
			line = word
		case len(line)+1+len(word) > columns:
			done, line = done+line+"\n", "    "+word
		default:
			line += " " + word
		}
	}
	return done + line + "\n"
}
