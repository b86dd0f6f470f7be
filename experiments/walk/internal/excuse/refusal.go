// Package excuse decides whether the disturbances of a move explain the failure of a command.
package excuse

import (
	"encoding/json"
	"fmt"
	"strings"

	"fermata/experiments/walk/internal/model"
)

// Exit statuses, from docs/scripting.md.
const (
	StatusInvalid     = 2
	StatusNotFound    = 3
	StatusExists      = 4
	StatusBusy        = 6
	StatusUnavailable = 7
	StatusNoSpace     = 8
	StatusMismatch    = 9
	StatusCorrupt     = 10
	StatusAborted     = 11
	StatusDeadline    = 12
	StatusUnknown     = 13
	StatusInterrupted = 130
	StatusKilled      = -1 // as os/exec reports it
)

// Refusal is the failure of a command.
type Refusal struct {
	Line    string
	Status  int
	Said    string
	Excused bool

	Beside   []string // the steps that have disturbed it
	InTime   bool     // it is that of a rescue that had the time
	Expected bool     // its command may fail so even if nothing disturbs it
}

func (r *Refusal) Error() string {
	return fmt.Sprintf("fermata %s: exit status %d: %s", r.Line, r.Status, r.Said)
}

func (r *Refusal) circumstances() string {
	if len(r.Beside) == 0 {
		return ""
	}
	return "; that is not explained by " + strings.Join(r.Beside, " or ")
}

// Says reports whether the refusal has a status, and a text in its message.
func (r *Refusal) Says(status int, text string) bool {
	return r.Status == status && strings.Contains(r.Said, text)
}

// Finding returns what the refusal means for the walk, or nil if it is excused.
func (r *Refusal) Finding() error {
	switch {
	case r.Excused:
		return nil
	case r.Status == StatusCorrupt:
		return model.Damage.Found("%v", r)
	case strings.Contains(r.Said, "error while loading state"): // some devices check memory when they load
		return model.WrongData.Found("QEMU has refused what was put back: %v", r)
	case r.InTime:
		return model.FailedRescue.Found("%v%s", r, r.circumstances())
	}
	return model.FailedStep.Found("%v%s", r, r.circumstances())
}

// Message returns the error in what a command has written to standard error.
func Message(said string) string {
	said = strings.TrimSpace(said)
	var doc struct{ Error struct{ Message string } }
	if json.Unmarshal([]byte(said[strings.LastIndex(said, "\n")+1:]), &doc) != nil {
		return strings.Join(strings.Fields(said), " ")
	}
	return doc.Error.Message
}
