package monitor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// ErrNoHuman means that QEMU was built without its human monitor (HMP).
var ErrNoHuman = errors.New("this QEMU was built without the human monitor")

const humanCommand = "human-monitor-command"

// Has reports whether QEMU has a command. It asks QEMU only once.
func (m *Monitor) Has(ctx context.Context, command string) (bool, error) {
	if known := m.commands.Load(); known != nil {
		return slices.Contains(*known, command), nil
	}
	var commands []struct{ Name string }
	if err := m.Execute(ctx, "query-commands", nil, &commands); err != nil {
		return false, err
	}
	var names []string
	for _, c := range commands {
		names = append(names, c.Name)
	}
	m.commands.Store(&names)
	return slices.Contains(names, command), nil
}

// Text is an answer that is meant for people. The human monitor returns it as a string, and the
// commands x-query-* as an object (HumanReadableText in qapi/common.json).
type Text string

// UnmarshalJSON accepts both forms.
func (t *Text) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		return json.Unmarshal(b, (*string)(t))
	}
	var object struct {
		Text string `json:"human-readable-text"`
	}
	err := json.Unmarshal(b, &object)
	*t = Text(object.Text)
	return err
}

// HumanCall returns a command of the human monitor, for Batch.
func HumanCall(line string, out *Text) *qmp.Call {
	return &qmp.Call{Name: humanCommand, Arguments: map[string]string{"command-line": line}, Result: out}
}

// Human runs a command of the human monitor, for information that QMP does not provide. If QEMU has no
// such monitor, the error wraps ErrNoHuman and vmm.ErrUnsupported.
func (m *Monitor) Human(ctx context.Context, line string) (out string, err error) {
	has, err := m.Has(ctx, humanCommand)
	if err != nil {
		return "", err
	}
	if !has {
		return "", fmt.Errorf("%w: %w, which alone answers %q", vmm.ErrUnsupported, ErrNoHuman, line)
	}
	var text Text
	err = m.Batch(ctx, HumanCall(line, &text))
	return string(text), err
}

// UsesKVM reports whether the guest runs under KVM.
func (m *Monitor) UsesKVM(ctx context.Context) (bool, error) {
	const query = "query-accelerators" // since QEMU 10.2; it replaces query-kvm
	has, err := m.Has(ctx, query)
	if err != nil {
		return false, err
	}
	if has {
		var accelerators struct{ Enabled string }
		err = m.Execute(ctx, query, nil, &accelerators)
		return accelerators.Enabled == "kvm", err
	}
	var kvm struct{ Enabled bool }
	err = m.Execute(ctx, "query-kvm", nil, &kvm)
	return kvm.Enabled, err
}
