package nodeagent

import (
	"context"

	"fermata/vmm/qemu/devstate"
)

func (m *fakeMachine) ReadyPause(context.Context) error { return nil }
func (m *fakeMachine) ForgetPause()                     {}

func (m *fakeMachine) CaptureDevices(ctx context.Context) (devstate.Captured, error) {
	state, err := m.SaveDevices(ctx)
	return func(context.Context) ([]byte, error) { return state, nil }, err
}
