package ledger

import (
	"errors"
	"os"

	"fermata/vmm"
	"fermata/vmm/process"
)

// holder is the process that has written an entry.
type holder struct {
	Token     string     `json:"token"`
	Job       string     `json:"job"`
	Restarts  int        `json:"restarts"`
	Host      string     `json:"host"`
	Namespace string     `json:"pid_namespace"`
	Process   process.ID `json:"process"`
}

func thisProcess(token string, c Claim) (h holder, err error) {
	h = holder{Token: token, Job: c.Job, Restarts: c.Restarts}
	h.Host, _ = os.Hostname()                         // without these two,
	h.Namespace, _ = os.Readlink("/proc/self/ns/pid") // the boot's ID still tells machines apart
	h.Process, err = process.Identify(os.Getpid())
	return h, err
}

type state int

const (
	elsewhere state = iota
	running
	gone
)

// state says what a process can see of h.
func (h holder) state(from holder) state {
	switch {
	case h.Host != from.Host:
		return elsewhere
	case h.Process.BootID != from.Process.BootID:
		if h.Host == "" || h.Host == "localhost" {
			return elsewhere
		}
		return gone
	case h.Namespace != from.Namespace:
		return elsewhere
	}
	p, err := h.Process.Open()
	if err == nil {
		_ = p.Release() // it was not used
		return running
	} else if errors.Is(err, vmm.ErrGone) {
		return gone
	}
	return elsewhere
}
