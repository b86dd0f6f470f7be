package nodeagent

import (
	"context"

	"fermata/vmm"
	"fermata/vmm/qemu/devstate"
)

func (m *fakeMachine) ReadyPause(context.Context) error { return nil }
func (m *fakeMachine) ForgetPause()                     {}

func (m *fakeMachine) StillPaused(ctx context.Context) (bool, error) {
	status, err := m.Status(ctx)
	return status == vmm.StatusPaused, err
}

func (m *fakeMachine) CaptureDevices(ctx context.Context) (devstate.Captured, error) {
	state, err := m.SaveDevices(ctx)
	if err != nil {
		return nil, err
	}
	return func(context.Context) ([]byte, error) { return state, nil }, nil
}
