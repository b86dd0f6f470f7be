package spec

import (
	"time"

	"fermata/protocol/api"
)

// Hooks quiesce a guest around each cut, through its guest agent. The fields are in the order of the
// canonical form.
type Hooks struct {
	Before    []string      `yaml:"before,omitempty,flow"` // program and arguments
	Freeze    bool          `yaml:"freeze"`                // freeze its file systems
	After     []string      `yaml:"after,omitempty,flow"`
	Timeout   time.Duration `yaml:"timeout"`
	OnFailure string        `yaml:"on_failure"` // abort or continue
}

const (
	defaultHookTimeout = 10 * time.Second
	// maxHookTimeout leaves time for the other steps, because by default a node has a minute to prepare.
	maxHookTimeout = 30 * time.Second
	maxHookWords   = 32

	hookAborts    = "abort"
	hookContinues = "continue"
)

// decodeHooks returns nil for "hooks: {}", which turns off the hooks in defaults for one guest.
func decodeHooks(at place) *Hooks {
	f, _ := at.fields("before", "freeze", "after", "timeout", "on_failure")
	h := &Hooks{Timeout: defaultHookTimeout, OnFailure: hookAborts}
	if p, given := f["before"]; given {
		h.Before = p.command()
	}
	if p, given := f["freeze"]; given {
		h.Freeze = p.boolean()
	}
	if p, given := f["after"]; given {
		h.After = p.command()
	}
	if p, given := f["timeout"]; given {
		h.Timeout = p.duration(100*time.Millisecond, maxHookTimeout)
	}
	if p, given := f["on_failure"]; given {
		h.OnFailure = p.oneOf(hookAborts, hookContinues)
	}
	if len(h.Before) == 0 && len(h.After) == 0 && !h.Freeze {
		return nil
	}
	return h
}

// command reads a program and its arguments.
func (p place) command() (words []string) {
	for i, item := range p.items(maxHookWords) {
		word, ok := item.text()
		if ok && item.checkLine("word", word, maxPath) && i == 0 && word == "" {
			item.problem("the name of the program is empty")
		}
		words = append(words, word)
	}
	return words
}

func (h *Hooks) api() *api.GuestHooks {
	if h == nil {
		return nil
	}
	return &api.GuestHooks{
		Before: h.Before, Freeze: h.Freeze, After: h.After, TimeoutMs: uint64(h.Timeout.Milliseconds()), Optional: h.OnFailure == hookContinues,
	}
}
