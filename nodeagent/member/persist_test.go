package member

import (
	"context"
	"testing"
	"testing/synctest"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// blockedMachine is a QEMU whose own write to memory waits for the sweep, so that it answers nothing until then.
type blockedMachine struct {
	capture.Nothing
	swept chan struct{}
}

type (
	blockedMemory struct{ blockedMachine }
	blockedDisk   struct{ blockedMachine }
)

func (m blockedMemory) Whole(context.Context) error {
	close(m.swept)
	return nil
}

func (d blockedDisk) Open(context.Context) ([]capture.Object, error) {
	<-d.swept
	return nil, nil
}

func TestStoreLive_SweepsMemoryWhileQEMUDoesNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // which fails at a deadlock
		machine := blockedMachine{swept: make(chan struct{})}
		g := &guestCut{draft: &pages.Draft{}, report: &api.GuestReport{}, volumes: []*volume{
			{way: pages.Live, step: stepProtect, instant: blockedMemory{machine}},
			{way: pages.Live, step: stepDisks, instant: blockedDisk{machine}},
		}}
		if err := (resumedSession{}).storeLive(t.Context(), g, storage.NewMeter(0, nil)); err != nil {
			t.Fatal(err)
		}
	})
}
