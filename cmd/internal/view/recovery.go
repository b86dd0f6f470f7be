package view

import (
	"fmt"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Recovery says what the coordinator does when guests of a cluster fail, and what has become of that.
type Recovery struct {
	Mode       string   `json:"mode"` // never, ask or auto
	On         []string `json:"on"`
	Attempts   uint32   `json:"attempts"`
	BackOff    string   `json:"back_off"`
	ResetAfter string   `json:"reset_after"`
	Fence      string   `json:"fence"`   // auto, isolate, end or off
	Fencing    string   `json:"fencing"` // what the nodes of the present incarnation do: isolate, end or off

	Phase        string  `json:"phase"` // ignored, asked, pending or abandoned; empty if no failure is known
	Failure      string  `json:"failure"`
	Reason       string  `json:"reason"`        // why the cluster has not been restarted
	AttemptsMade uint32  `json:"attempts_made"` // automatic restarts in a row
	Next         Instant `json:"next"`          // when the next one is due; null if none is
}

func ofRecovery(m *api.RecoveryStatus) Recovery {
	p := m.GetPolicy()
	return Recovery{
		Mode: p.GetMode(), On: list(p.GetOn()), Attempts: p.GetAttempts(), BackOff: p.GetBackOff(), ResetAfter: p.GetResetAfter(),
		Fence: p.GetFence(), Fencing: word("FENCING_", m.GetFencing().String()),
		Phase: m.GetPhase(), Failure: m.GetFailure(), Reason: m.GetReason(), AttemptsMade: m.GetAttempts(), Next: instant(m.GetNextUnixNs()),
	}
}

// add adds the policy to the fields of a table.
func (r Recovery) add(f *render.Fields, cluster string) {
	f.Add("recovery", r.Mode)
	if r.Mode == "ask" || r.Mode == "auto" {
		f.Add("recover on", strings.Join(r.On, ", "))
	}
	if r.Mode == "auto" {
		f.Add("attempts", fmt.Sprintf("%d of %d made, back-off %s, reset after %s", r.AttemptsMade, r.Attempts, r.BackOff, r.ResetAfter))
	}
	f.Add("fence", r.fence())
	f.Add("failure", r.Failure)
	f.Add("next step", r.nextStep(cluster))
}

// fence returns the fencing policy, and says so if the guests were started with another one.
func (r Recovery) fence() string {
	wanted := r.Fence
	if wanted == "auto" {
		if wanted = "off"; r.Mode == "auto" {
			wanted = "isolate"
		}
	}
	if wanted == "" || wanted == r.Fencing {
		return wanted
	}
	return fmt.Sprintf("%s from the next start or restart on; until then %s", wanted, r.Fencing)
}

// nextStep says who does what about the present failure, or returns an empty string.
func (r Recovery) nextStep(cluster string) string {
	switch r.Phase {
	case "asked":
		return fmt.Sprintf("use `fermata rollback %s` to recover, because %s", cluster, r.Reason)
	case "pending":
		return strings.TrimSuffix(fmt.Sprintf("automatic recovery at %s; the last try: %s", render.Time(r.Next.Time), r.Reason), "; the last try: ")
	case "abandoned":
		return "automatic recovery has given up: " + r.Reason
	}
	return ""
}
