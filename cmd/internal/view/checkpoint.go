package view

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/internal/plural"
	"fermata/protocol/api"
)

// Checkpoints is the output of "checkpoints list".
type Checkpoints struct {
	Checkpoints []Checkpoint `json:"checkpoints"`
}

// Checkpoint is the output of "checkpoints show" and "checkpoint".
type Checkpoint struct {
	ID               string   `json:"id"`
	Cluster          string   `json:"cluster"`
	Epoch            uint64   `json:"epoch"`
	Level            string   `json:"level"` // stable or transient
	Label            string   `json:"label"`
	Created          Instant  `json:"created"`
	QEMUVersion      string   `json:"qemu_version"`
	Cut              string   `json:"cut"`                     // coloured or barrier
	MaxPauseMS       float64  `json:"max_pause_ms"`            // the longest pause of a guest
	MaxSilentMS      float64  `json:"max_silent_ms,omitempty"` // the longest time in which a guest received no frames, including its pause
	SkewMS           float64  `json:"skew_ms"`
	ResumedMS        float64  `json:"resumed_ms"`          // from the request until all guests ran again
	DurableMS        float64  `json:"durable_ms"`          // from the request until the end of the commit; without commit_ms, until its start
	CommitMS         float64  `json:"commit_ms,omitempty"` // the commit's part of it, which only the command that commits knows
	EstimateMS       float64  `json:"estimate_ms"`         // durable_ms, as the cost model had expected it; 0: unknown
	RawBytes         uint64   `json:"raw_bytes"`
	NonZeroBytes     uint64   `json:"non_zero_bytes"`
	UniqueBytes      uint64   `json:"unique_bytes,omitempty"` // distinct pages; 0 if they were not counted
	NewBytes         uint64   `json:"new_bytes"`              // pages stored for the first time
	StoredBytes      uint64   `json:"stored_bytes"`
	FramesRecorded   uint64   `json:"frames_recorded"`
	ChannelsRecorded bool     `json:"channels_recorded"`
	Networks         []string `json:"networks"`              // networks whose frames in flight the checkpoint contains
	Unrecorded       []string `json:"bypassed"`              // networks on bridges of the nodes, whose frames in flight it does not contain
	OffFabric        []string `json:"off_fabric"`            // guests on networks unknown to Fermata, whose frames in flight it does not contain
	FramesDiscarded  uint64   `json:"frames_discarded"`      // frames in flight that --discard-channels omitted
	FramesMissing    uint64   `json:"frames_missing"`        // sent with the transport kernel since the previous cut, and not arrived at this one
	TakenBytes       uint64   `json:"taken_bytes"`           // memory that was read from guests captured live
	AheadBytes       uint64   `json:"ahead_bytes,omitempty"` // the part of it that was stored before the cut
	Damage           string   `json:"damage"`                // why no cluster can be restarted from it; other fields may then be empty
	Warnings         []string `json:"warnings"`              // problems that did not abort it

	// Only "checkpoint --then stop" has these. The times of the pause are then those of the cut alone.
	Final    bool   `json:"final,omitempty"`     // the guests have ended, and have not run after the cut
	NotFinal string `json:"not_final,omitempty"` // why Final is not set
	Stopped  bool   `json:"stopped,omitempty"`   // the guests have ended

	MaxLostMS float64 `json:"max_lost_ms,omitempty"` // the largest lost_ms of a guest

	// Sums of the guests' fields.
	MemoryBytes       uint64 `json:"memory_bytes"`
	MemoryOnDiskBytes uint64 `json:"memory_on_disk_bytes"`
	DiskBytes         uint64 `json:"disk_bytes"`
	DiskReadBytes     uint64 `json:"disk_read_bytes"`

	Guests []GuestPart `json:"guests"`
}

// GuestPart describes one guest's part of a checkpoint.
type GuestPart struct {
	Name             string  `json:"name"`
	Node             string  `json:"node"`
	Stopped          Instant `json:"stopped"`
	PauseMS          float64 `json:"pause_ms"`
	SilentMS         float64 `json:"silent_ms,omitempty"` // time in which the guest received no frames, including its pause
	GateMS           float64 `json:"gate_ms"`             // time to hold back incoming frames, before the pause
	StopMS           float64 `json:"stop_ms"`
	DevicesMS        float64 `json:"devices_ms"`
	MemoryMS         float64 `json:"memory_ms"`
	ChannelsMS       float64 `json:"channels_ms"`
	ResumeMS         float64 `json:"resume_ms"`
	RawBytes         uint64  `json:"raw_bytes"`
	NonZeroBytes     uint64  `json:"non_zero_bytes"`
	FramesRecorded   uint64  `json:"frames_recorded"`
	UndrainedNICs    uint32  `json:"undrained_nics"`
	DroppedOnBridges uint64  `json:"bypass_dropped"`             // at full taps, also of the transport kernel
	DropsUncounted   bool    `json:"bypass_uncounted,omitempty"` // bypass_dropped may be too low

	ExcludedBytes uint64 `json:"confidential_bytes"` // excluded memory, which contains zeros after a restart

	Mode               string `json:"mode"`        // live or stop
	ModeReason         string `json:"mode_reason"` // why mode auto did not capture the guest live
	Phases             Phases `json:"phases_us"`
	EarlyUS            uint64 `json:"early_us"`                // before the silent time: frames from guests that were cut earlier had to wait
	WaitUS             uint64 `json:"wait_us"`                 // part of the silent time: waiting for other guests of the node, and time that belongs to no phase
	ArmUS              uint64 `json:"arm_us"`                  // write-protecting memory, before the pause
	WriteFaults        uint64 `json:"write_faults"`            // writes of the guest to memory that was not stored yet
	LongestWaitUS      uint64 `json:"longest_wait_us"`         // longest delay of such a write
	CopiedInPauseBytes uint64 `json:"copied_in_pause_bytes"`   // memory that the guest wrote just before the pause
	PeakBufferBytes    uint64 `json:"peak_buffer_bytes"`       // most memory used for pages saved before the guest overwrote them
	SpilledBytes       uint64 `json:"spilled_bytes,omitempty"` // such pages that went to the node's disk
	TakenBytes         uint64 `json:"taken_bytes"`             // memory that was read
	DiskBytes          uint64 `json:"disk_bytes"`              // part of raw_bytes: disk data that is not in the base images
	DiskReadBytes      uint64 `json:"disk_read_bytes"`         // disk data that was read
	DisksReason        string `json:"disks_reason"`            // why disks were copied during the pause
	DisksFullReason    string `json:"disks_full_reason"`       // which disks were read whole, and why
	MemoryBytes        uint64 `json:"memory_bytes"`            // raw_bytes without disk_bytes
	MemoryOnDiskBytes  uint64 `json:"memory_on_disk_bytes"`    // memory that was read and equals blocks of disks or base images

	LostMS      float64 `json:"lost_ms,omitempty"`       // estimate of the time that each of its processors has lost
	FaultWaitMS float64 `json:"fault_wait_ms,omitempty"` // part of lost_ms: waiting for write faults

	HookProblem string `json:"hook_problem,omitempty"` // a failure of its hooks that did not abort the checkpoint

	Disks []GuestDisk `json:"disks"`
}

// Phases holds the duration of each phase of a cut, in microseconds. Gate and Drain come
// before the pause, and the other phases add up to it.
type Phases struct {
	Gate     uint64 `json:"gate"`
	Drain    uint64 `json:"drain"`
	Stop     uint64 `json:"stop"`
	Devices  uint64 `json:"devices"`
	Rearm    uint64 `json:"rearm"`
	Memory   uint64 `json:"memory"`
	Disks    uint64 `json:"disks"`
	Channels uint64 `json:"channels"`
	Continue uint64 `json:"continue"`
	Reclaim  uint64 `json:"reclaim"`
	Other    uint64 `json:"other"`
}

// OfCheckpoints converts the coordinator's answer, and sorts the checkpoints by cluster and
// epoch.
func OfCheckpoints(m *api.ListCheckpointsReply) Checkpoints {
	views := collect(m.GetCheckpoints(), OfCheckpoint, func(c Checkpoint) string { return c.Cluster })
	slices.SortStableFunc(views, func(a, b Checkpoint) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Epoch, b.Epoch))
	})
	return Checkpoints{views}
}

// OfCheckpoint converts a checkpoint of the API.
func OfCheckpoint(m *api.Checkpoint) Checkpoint {
	c := Checkpoint{
		ID: m.GetId(), Cluster: m.GetCluster(), Epoch: m.GetEpoch(), Label: m.GetLabel(), Level: api.LevelName(m.GetLevel()),
		Created:     instant(m.GetCreatedUnixNs()),
		QEMUVersion: m.GetQemuVersion(),
		Cut:         word("CUT_", m.GetCut().String()),
		SkewMS:      millis(m.GetSkewUs()), ResumedMS: millis(m.GetResumedUs()), DurableMS: millis(m.GetDurableUs()), EstimateMS: millis(m.GetEstimateUs()),
		CommitMS: millis(m.GetCommitUs()),
		RawBytes: m.GetRawBytes(), NonZeroBytes: m.GetNonZeroBytes(),
		UniqueBytes: m.GetUniqueBytes(), NewBytes: m.GetNewBytes(), StoredBytes: m.GetStoredBytes(),
		FramesRecorded: m.GetFramesRecorded(), ChannelsRecorded: m.GetChannelsRecorded(), Damage: m.GetDamage(),
		Networks: append([]string{}, m.GetNetworks()...), Unrecorded: append([]string{}, m.GetUnrecorded()...), OffFabric: append([]string{}, m.GetOffFabric()...),
		FramesDiscarded: m.GetFramesDiscarded(), TakenBytes: m.GetTakenBytes(), Warnings: list(m.GetWarnings()),
		FramesMissing: m.GetFramesMissing(),
		Final:         m.GetFinal(), NotFinal: m.GetNotFinal(), Stopped: m.GetStopped(),
		Guests: collect(m.GetGuests(), ofGuestReport, func(g GuestPart) string { return g.Name }),
	}
	for _, g := range m.GetGuests() {
		c.AheadBytes += g.GetAheadBytes()
	}
	for _, g := range c.Guests {
		c.MaxPauseMS, c.MaxSilentMS = max(c.MaxPauseMS, g.PauseMS), max(c.MaxSilentMS, g.SilentMS)
		c.MaxLostMS = max(c.MaxLostMS, g.LostMS)
		c.MemoryBytes += g.MemoryBytes
		c.MemoryOnDiskBytes += g.MemoryOnDiskBytes
		c.DiskBytes += g.DiskBytes
		c.DiskReadBytes += g.DiskReadBytes
	}
	return c
}

func ofGuestReport(m *api.GuestReport) GuestPart {
	return GuestPart{
		Name: m.GetName(), Node: m.GetNode(), Stopped: instant(m.GetStoppedUnixNs()),
		PauseMS: millis(m.GetPauseUs()), SilentMS: millis(m.GetSilentUs()), GateMS: millis(m.GetGateUs()), StopMS: millis(m.GetStopUs()),
		DevicesMS: millis(m.GetDevicesUs()), MemoryMS: millis(m.GetMemoryUs()),
		ChannelsMS: millis(m.GetChannelsUs()), ResumeMS: millis(m.GetResumeUs()),
		RawBytes: m.GetRawBytes(), NonZeroBytes: m.GetNonZeroBytes(),
		FramesRecorded: m.GetFramesRecorded(), UndrainedNICs: m.GetUndrainedNics(), DroppedOnBridges: m.GetBypassDropped(),
		DropsUncounted: m.GetBypassUncounted(),
		ExcludedBytes:  m.GetExcludedBytes(), HookProblem: m.GetHookProblem(),
		LostMS: millis(m.GetLostUs()), FaultWaitMS: millis(m.GetFaultWaitUs()),
		Mode: m.GetMode(), ModeReason: m.GetModeReason(),
		Phases: Phases{
			Gate: m.GetGateUs(), Drain: m.GetDrainUs(), Stop: m.GetStopUs(), Devices: m.GetDevicesUs(), Rearm: m.GetProtectUs(),
			Memory: m.GetMemoryUs(), Disks: m.GetDisksUs(), Channels: m.GetChannelsUs(), Continue: m.GetResumeUs(),
			Reclaim: m.GetReclaimUs(), Other: m.GetOtherUs(),
		},
		EarlyUS: m.GetEarlyUs(), WaitUS: m.GetWaitUs(),
		ArmUS: m.GetArmUs(), WriteFaults: m.GetWriteFaults(), LongestWaitUS: m.GetLongestWaitUs(),
		SpilledBytes:       m.GetSpilledBytes(),
		CopiedInPauseBytes: m.GetCopiedInPauseBytes(), PeakBufferBytes: m.GetPeakBufferBytes(), TakenBytes: m.GetTakenBytes(),
		DiskBytes: m.GetDiskBytes(), DiskReadBytes: m.GetDiskReadBytes(), DisksReason: m.GetDisksReason(),
		DisksFullReason: m.GetDisksFullReason(), Disks: ofDiskReports(m.GetDisks()),
		MemoryBytes: m.GetRawBytes() - min(m.GetDiskBytes(), m.GetRawBytes()), MemoryOnDiskBytes: m.GetMemoryOnDiskBytes(),
	}
}

// WriteTable writes one line for each checkpoint.
func (d Checkpoints) WriteTable(w io.Writer) error {
	rows := render.NewRows("ID", "CREATED", "GUESTS", "PAUSE ms", "SILENT ms", "SKEW ms", "WRITTEN ms", "DATA", "STORED", "FRAMES", "LABEL", "DAMAGE")
	for _, c := range d.Checkpoints {
		if c.Level == api.LevelTransient { // only the nodes know the rest
			rows.Add(c.ID, render.Time(c.Created.Time), "", "", "", "", c.Level, "", render.Bytes(c.StoredBytes), "", c.Label, "")
			continue
		}
		rows.Add(c.ID, render.Time(c.Created.Time), len(c.Guests), render.Millis(c.MaxPauseMS), silence(c.MaxSilentMS), render.Millis(c.SkewMS),
			render.Millis(c.DurableMS), render.Bytes(c.NonZeroBytes), render.Bytes(c.StoredBytes), c.FramesRecorded, c.Label, c.Damage)
	}
	return rows.Write(w)
}

// untilDurable says whether the time includes the commit, which takes seconds on some file systems.
func (c Checkpoint) untilDurable() string {
	text := render.Millis(c.DurableMS) + " ms after the request"
	if c.CommitMS == 0 {
		return text + ", plus the commit"
	}
	return text + ", with " + render.Millis(c.CommitMS) + " ms for the commit"
}

// WriteTable writes the checkpoint and the phases of each guest's pause. For a damaged
// checkpoint, it writes the damage instead.
func (c Checkpoint) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("checkpoint", c.ID)
	f.Add("label", c.Label)
	f.Add("created", render.Time(c.Created.Time))
	if c.Damage != "" {
		f.Add("damage", c.Damage)
		return f.Write(w)
	}
	switch {
	case c.Final:
		f.Add("final", "yes: the guests stayed paused after the cut, and have ended")
	case c.Stopped:
		f.Add("final", "no, but the guests have ended: "+c.NotFinal)
	case c.NotFinal != "":
		f.Add("final", "no: "+c.NotFinal)
	}
	when := "durable"
	if c.Level == api.LevelTransient {
		f.Add("level", "transient: in the tiers of the nodes, not in the repository")
		if when = "replicated"; len(c.Guests) == 0 { // only the nodes know the rest
			f.Add(when, c.untilDurable())
			return f.Write(w)
		}
	}
	f.Add("qemu", c.QEMUVersion)
	if c.MaxLostMS > 0 && !c.Final {
		f.Add("lost work", "about "+render.Millis(c.MaxLostMS)+" ms in the worst affected guest, pause included")
	}
	var spilled uint64
	for _, g := range c.Guests {
		spilled += g.SpilledBytes
	}
	if spilled > 0 {
		f.Add("spilled", render.Bytes(spilled)+" beyond capture_mib, to the nodes' disks")
	}
	c.addPause(&f)
	durable := c.untilDurable()
	if c.EstimateMS > 0 {
		durable += " (estimate: " + render.Millis(c.EstimateMS) + " ms)"
	}
	f.Add(when, durable)
	distinct := ""
	if c.UniqueBytes > 0 {
		distinct = render.Bytes(c.UniqueBytes) + " distinct, "
	}
	f.Add("data", fmt.Sprintf("%s of %s not zero, %s%s new, %s stored",
		render.Bytes(c.NonZeroBytes), render.Bytes(c.RawBytes), distinct, render.Bytes(c.NewBytes), render.Bytes(c.StoredBytes)))
	if c.AheadBytes > 0 {
		f.Add("stored ahead", render.Bytes(c.AheadBytes)+" of "+render.Bytes(c.TakenBytes)+" changed memory")
	}
	if slices.ContainsFunc(c.Guests, func(g GuestPart) bool { return len(g.Disks) > 0 }) {
		f.Add("memory", fmt.Sprintf("%s, %s read and stored as references to disk blocks", render.Bytes(c.MemoryBytes), render.Bytes(c.MemoryOnDiskBytes)))
		f.Add("disks", fmt.Sprintf("%s without base images, %s read", render.Bytes(c.DiskBytes), render.Bytes(c.DiskReadBytes)))
	}
	if c.ChannelsRecorded {
		channels := fmt.Sprintf("%s recorded", plural.Count(c.FramesRecorded, "frame"))
		if len(c.Networks) > 0 {
			channels += ", networks " + strings.Join(c.Networks, ", ")
		}
		f.Add("channels", channels)
	} else {
		f.Add("channels", fmt.Sprintf("%s discarded; a restart loses the frames in flight",
			plural.Count(c.FramesDiscarded, "frame")))
	}
	if c.FramesMissing > 0 {
		f.Add("missing", plural.Count(c.FramesMissing, "frame")+" lost or late between the nodes since the previous cut")
	}
	var dropped uint64
	for _, g := range c.Guests {
		dropped += g.DroppedOnBridges
	}
	if len(c.Unrecorded) > 0 {
		f.Add("unrecorded", fmt.Sprintf("networks %s: frames in flight on these bridges are not recorded; %s dropped meanwhile",
			strings.Join(c.Unrecorded, ", "), plural.Count(dropped, "frame")))
	} else if dropped > 0 {
		f.Add("dropped", plural.Count(dropped, "frame")+" at full taps during the checkpoint")
	}
	if len(c.OffFabric) > 0 {
		f.Add("off fabric", strings.Join(c.OffFabric, ", ")+": frames in flight on networks that bypass Fermata are not recorded")
	}
	for _, g := range c.Guests {
		if g.ExcludedBytes > 0 {
			f.Add("guest "+g.Name, render.Bytes(g.ExcludedBytes)+" of memory excluded; contains zeros after a restart")
		}
		if g.DropsUncounted {
			f.Add("guest "+g.Name, "its taps may have dropped frames that were not counted; see the log of its agent")
		}
		if g.ModeReason != "" {
			f.Add("guest "+g.Name, "memory not captured live: "+g.ModeReason)
		}
		if g.DisksReason != "" {
			f.Add("guest "+g.Name, "disks were copied during the pause: "+g.DisksReason)
		}
		if g.DisksFullReason != "" {
			f.Add("guest "+g.Name, "disks were read whole ("+g.DisksFullReason+")")
		}
	}
	for _, warning := range c.Warnings {
		f.Add("warning", warning)
	}
	if err := f.Write(w); err != nil {
		return err
	}
	if len(c.Guests) == 0 {
		return nil
	}
	rows := render.NewRows("GUEST", "NODE", "MODE", "SILENT ms", "PAUSE ms", "EARLY", "GATE", "DRAIN", "WAIT", "STOP", "DEVICES", "REARM", "MEMORY", "DISKS", "CHANNELS", "CONTINUE", "OTHER", "READ", "WAITED", "DATA", "FRAMES", "UNDRAINED")
	for _, g := range c.Guests {
		p := g.Phases
		rows.Add(g.Name, g.Node, g.Mode, silence(g.SilentMS), render.Millis(g.PauseMS),
			render.Millis(millis(g.EarlyUS)), render.Millis(millis(p.Gate)), render.Millis(millis(p.Drain)), render.Millis(millis(g.WaitUS)),
			render.Millis(millis(p.Stop)), render.Millis(millis(p.Devices)), render.Millis(millis(p.Rearm)), render.Millis(millis(p.Memory)), render.Millis(millis(p.Disks)),
			render.Millis(millis(p.Channels)), render.Millis(millis(p.Continue)), render.Millis(millis(p.Reclaim+p.Other)), render.Bytes(g.TakenBytes), render.Millis(millis(g.LongestWaitUS)),
			render.Bytes(g.NonZeroBytes), g.FramesRecorded, g.UndrainedNICs)
	}
	if err := section(w, rows); err != nil {
		return err
	}
	return writeDisks(w, c.Guests, func(g GuestPart) (string, []GuestDisk) { return g.Name, g.Disks })
}

func (c Checkpoint) addPause(f *render.Fields) {
	cut := fmt.Sprintf("%s ms at most, %s cut, skew %s ms", render.Millis(c.MaxPauseMS), c.Cut, render.Millis(c.SkewMS))
	if c.Final || c.NotFinal != "" { // the guests have been paused for longer
		f.Add("cut", cut)
		return
	}
	f.Add("pause", cut)
	if c.MaxSilentMS > 0 {
		f.Add("silent", render.Millis(c.MaxSilentMS)+" ms at most without a response from a guest, pause included")
	}
	f.Add("resumed", render.Millis(c.ResumedMS)+" ms after the request")
}

// silence formats a silent time. It returns an empty string for 0, because checkpoints of
// earlier versions lack this time.
func silence(ms float64) string {
	if ms == 0 {
		return ""
	}
	return render.Millis(ms)
}

// Verification is the output of "checkpoints verify".
type Verification struct {
	CheckpointID  string   `json:"checkpoint_id"`
	Intact        bool     `json:"intact"`
	VerifiedBytes uint64   `json:"verified_bytes"`
	Damage        []Damage `json:"damage"`
	Unrecorded    string   `json:"unrecorded,omitempty"`   // why the damage could not be recorded in the repository
	Unverified    []string `json:"unverified,omitempty"`   // base images outside the repository, with reasons
	BaseChanged   bool     `json:"base_changed,omitempty"` // one of them has other content
}

// Damage describes one damaged object of the repository and the guests that it affects.
type Damage struct {
	Object string   `json:"object"`
	Reason string   `json:"reason"`
	Guests []string `json:"guests"`
}

// OfVerifyReport converts the coordinator's report.
func OfVerifyReport(m *api.VerifyReport) Verification {
	return Verification{
		CheckpointID:  m.GetCheckpointId(),
		Intact:        len(m.GetDamage()) == 0,
		VerifiedBytes: m.GetBytes(),
		Unrecorded:    m.GetUnrecorded(),
		Unverified:    m.GetUnverified(),
		BaseChanged:   m.GetBaseChanged(),
		Damage: collect(m.GetDamage(), func(d *api.Damage) Damage {
			guests := list(d.GetGuests())
			slices.Sort(guests)
			return Damage{Object: d.GetObject(), Reason: d.GetReason(), Guests: guests}
		}, func(d Damage) string { return d.Object }),
	}
}

// WriteTable says whether the checkpoint is intact, and lists the damaged objects.
func (d Verification) WriteTable(w io.Writer) error {
	if err := writeUnverified(w, d.Unverified); err != nil {
		return err
	}
	if d.Intact {
		_, err := fmt.Fprintf(w, "%s is intact, %s verified\n", d.CheckpointID, render.Bytes(d.VerifiedBytes))
		return err
	}
	if _, err := fmt.Fprintf(w, "%s is %s, %s verified\n", d.CheckpointID, verdict(d.Damage), render.Bytes(d.VerifiedBytes)); err != nil {
		return err
	}
	if d.Unrecorded != "" {
		if _, err := fmt.Fprintf(w, "not recorded in the repository: %s\n", d.Unrecorded); err != nil {
			return err
		}
	}
	rows := render.NewRows("OBJECT", "GUESTS", "REASON")
	for _, x := range d.Damage {
		rows.Add(x.Object, joined(x.Guests), x.Reason)
	}
	return section(w, rows)
}

// writeUnverified names the base images whose pages could not be verified.
func writeUnverified(w io.Writer, reasons []string) error {
	for _, reason := range reasons {
		if _, err := fmt.Fprintf(w, "not verified: %s\n", reason); err != nil {
			return err
		}
	}
	return nil
}
