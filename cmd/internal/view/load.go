package view

import (
	"fmt"
	"io"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/internal/plural"
	"fermata/protocol/api"
)

// Step is the duration of a step of a restart.
type Step struct {
	Step string  `json:"step"`
	MS   float64 `json:"ms"`
}

// GuestLoad says how a guest was restored.
type GuestLoad struct {
	Guest        string  `json:"guest"`
	Way          string  `json:"way"`            // eager, lazy, shared or in-place
	Reason       string  `json:"reason"`         // why no faster way was possible
	PutBackBytes uint64  `json:"put_back_bytes"` // in place: memory and disks that had changed
	Memory       Arrival `json:"memory,omitzero"`
}

// Arrival describes memory that is restored while its guest runs.
type Arrival struct {
	MissingBytes  uint64  `json:"missing_bytes"`
	Faults        uint64  `json:"faults"`         // how often the guest has waited for data
	DemandedBytes uint64  `json:"demanded_bytes"` // data for which it has waited
	LoadedBytes   uint64  `json:"loaded_bytes"`
	LongestWaitMS float64 `json:"longest_wait_ms"`
}

func ofSteps(all []*api.StepTime) []Step {
	steps := make([]Step, 0, len(all))
	for _, s := range all {
		steps = append(steps, Step{s.GetStep(), millis(s.GetUs())})
	}
	return steps
}

func ofGuestLoad(m *api.GuestLoad) GuestLoad {
	return GuestLoad{
		Guest: m.GetGuest(), Way: m.GetWay(), Reason: m.GetReason(), PutBackBytes: m.GetPutBackBytes(),
		Memory: ofArrival(m.GetMemory()),
	}
}

func ofArrival(m *api.MemoryArrival) Arrival {
	return Arrival{
		MissingBytes: m.GetMissingBytes(), Faults: m.GetFaults(), DemandedBytes: m.GetDemandedBytes(),
		LoadedBytes: m.GetLoadedBytes(), LongestWaitMS: millis(m.GetLongestWaitUs()),
	}
}

// writeTimes writes what a restart has spent its time on.
func (d Restart) writeTimes(w io.Writer) error {
	if len(d.Steps) == 0 {
		return nil
	}
	var steps []string
	for _, s := range d.Steps {
		steps = append(steps, strings.TrimSuffix(render.Clean(s.Step), "-guests")+" "+render.Millis(s.MS))
	}
	line := "steps in ms: " + strings.Join(steps, ", ")
	if d.ResidentMS > d.RestartMS {
		line += fmt.Sprintf("\nall memory was loaded after %s ms", render.Millis(d.ResidentMS))
	}
	_, err := fmt.Fprintln(w, line)
	return err
}

// writeLoads writes how each guest was restored.
func (d Restart) writeLoads(w io.Writer) error {
	if len(d.Loads) == 0 {
		return nil
	}
	rows := render.NewRows("GUEST", "RESTORED", "DETAILS")
	for _, l := range d.Loads {
		details := l.Reason
		if l.Way == api.WayInPlace {
			details = render.Bytes(l.PutBackBytes) + " put back"
		} else if m := l.Memory; m.LoadedBytes > 0 {
			details = strings.TrimSuffix(fmt.Sprintf("%s loaded, %s of it for %s; %s", render.Bytes(m.LoadedBytes),
				render.Bytes(m.DemandedBytes), plural.Count(m.Faults, "fault"), l.Reason), "; ")
		}
		rows.Add(l.Guest, l.Way, details)
	}
	return section(w, rows)
}
