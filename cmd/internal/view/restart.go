package view

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/internal/plural"
	"fermata/protocol/api"
)

// Restart is the output of "restart" and "rollback".
type Restart struct {
	CheckpointID   string       `json:"checkpoint_id"`
	Level          string       `json:"level"`                  // stable or transient
	LostWorkMS     uint64       `json:"lost_work_ms,omitempty"` // only for a cluster with transient checkpoints
	DryRun         bool         `json:"dry_run"`
	RestartMS      float64      `json:"restart_ms"` // from the request until all guests ran
	FramesInjected uint64       `json:"frames_injected"`
	Plan           []Assignment `json:"plan"`
	Skipped        []string     `json:"skipped"` // newer checkpoints found damaged, each with the reason

	ClockStepped    bool     `json:"clock_stepped"`     // the clocks of all guests were set, except those in ClockNotStepped
	ClockNotStepped []string `json:"clock_not_stepped"` // each with the reason

	NotEnded []string `json:"not_ended"` // nodes where guests of the earlier incarnation may still run, each with the reason

	// Guests for which the checkpoint lacks some memory, each with the names of its memory blocks.
	FirmwareReplaced []string `json:"firmware_replaced"` // the firmware of the node replaced this memory
	MemoryMissing    []string `json:"memory_missing"`    // the guest may not survive a reboot; each with the way out

	Warnings []string `json:"warnings"` // problems that did not stop the restart

	Steps      []Step      `json:"steps"`       // what RestartMS consists of, in order
	ResidentMS float64     `json:"resident_ms"` // from the request until all memory was loaded; 0: that was not awaited
	Loads      []GuestLoad `json:"loads"`

	Ports []Port `json:"ports,omitempty"` // that are open on this machine
}

// Assignment says on which node a guest is restored.
type Assignment struct {
	Guest       string      `json:"guest"`
	Node        string      `json:"node"`
	MemoryBytes uint64      `json:"memory_bytes"`
	VCPUs       uint32      `json:"vcpus"`
	Disks       []GuestDisk `json:"disks"`
}

// OfRestartReport converts the coordinator's report. Skipped checkpoints stay in their order,
// newest first.
func OfRestartReport(m *api.RestartReport) Restart {
	return Restart{
		CheckpointID: m.GetCheckpointId(), DryRun: m.GetDryRun(),
		Level: api.LevelName(m.GetLevel()), LostWorkMS: m.GetLostWorkMs(),
		RestartMS: millis(m.GetRestartUs()), FramesInjected: m.GetFramesInjected(),
		Plan: collect(m.GetPlan(), func(a *api.Assignment) Assignment {
			return Assignment{Guest: a.GetGuest(), Node: a.GetNode(), MemoryBytes: a.GetMemoryBytes(), VCPUs: a.GetVcpus(), Disks: ofDiskReports(a.GetDisks())}
		}, func(a Assignment) string { return a.Guest }),
		Skipped: list(m.GetSkipped()),

		ClockStepped: m.GetClockStepped(), ClockNotStepped: list(m.GetClockNotStepped()),
		NotEnded: list(m.GetNotEnded()),

		FirmwareReplaced: list(m.GetFirmwareReplaced()), MemoryMissing: list(m.GetMemoryMissing()),
		Warnings: list(m.GetWarnings()),

		Steps: ofSteps(m.GetSteps()), ResidentMS: millis(m.GetResidentUs()),
		Loads: collect(m.GetLoads(), ofGuestLoad, func(l GuestLoad) string { return l.Guest }),
	}
}

// WriteTable writes the outcome of the restart or of its dry run, and the node and disks of each guest.
func (d Restart) WriteTable(w io.Writer) error {
	for _, s := range d.Skipped {
		if _, err := fmt.Fprintf(w, "skipped: %s\n", render.Clean(s)); err != nil {
			return err
		}
	}
	head := fmt.Sprintf("restarted from %s in %s ms, %s injected", d.CheckpointID, render.Millis(d.RestartMS),
		plural.Count(d.FramesInjected, "frame"))
	if d.DryRun {
		head = "would restart from " + d.CheckpointID
	} else if d.RestartMS == 0 { // the answer to a repeated request
		head = "restarted from " + d.CheckpointID
	}
	if _, err := fmt.Fprintln(w, head); err != nil {
		return err
	}
	if d.Level == api.LevelTransient || d.LostWorkMS > 0 {
		lost := time.Duration(d.LostWorkMS) * time.Millisecond
		if _, err := fmt.Fprintf(w, "level: %s; up to %s of work are lost\n", d.Level, lost); err != nil {
			return err
		}
	}
	if err := errors.Join(d.writeTimes(w), d.writeNotes(w, "")); err != nil {
		return err
	}
	if len(d.Plan) == 0 {
		return nil
	}
	rows := render.NewRows("GUEST", "NODE", "MEMORY", "VCPUS")
	for _, a := range d.Plan {
		if a.MemoryBytes == 0 { // the owner of an adopted guest decides
			rows.Add(a.Guest, a.Node, "-", "-")
		} else {
			rows.Add(a.Guest, a.Node, render.Bytes(a.MemoryBytes), a.VCPUs)
		}
	}
	if err := errors.Join(section(w, rows), d.writeLoads(w), writePorts(w, d.Ports)); err != nil {
		return err
	}
	return writeDisks(w, d.Plan, func(a Assignment) (string, []GuestDisk) { return a.Guest, a.Disks })
}

// writeNotes writes what the operator should know about the restart. Each line begins with prefix.
func (d Restart) writeNotes(w io.Writer, prefix string) error {
	for _, note := range []struct {
		what  string
		about []string
	}{
		{"clock not stepped", d.ClockNotStepped}, {"not ended", d.NotEnded},
		{"firmware replaced", d.FirmwareReplaced}, {"memory missing", d.MemoryMissing},
		{"warning", d.Warnings},
	} {
		for _, s := range note.about {
			if _, err := fmt.Fprintf(w, "%s%s: %s\n", prefix, note.what, render.Clean(s)); err != nil {
				return err
			}
		}
	}
	return nil
}

func joined(words []string) string { return strings.Join(words, ",") }
