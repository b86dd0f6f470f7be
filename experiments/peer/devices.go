package peer

import (
	"context"
	"errors"
)

// ignoreShared makes migrations leave out memory that is a shared mapping.
func (p *Guest) ignoreShared(ctx context.Context) error {
	type capability struct {
		Name string `json:"capability"`
		On   bool   `json:"state"`
	}
	return p.monitor.Execute(ctx, "migrate-set-capabilities",
		map[string][]capability{"capabilities": {{"x-ignore-shared", true}}}, nil)
}

// SaveDevices is StopAndCopy without the memory, which stays in Config.RAMFile. The guest is stopped for good.
func (p *Guest) SaveDevices(ctx context.Context, image string) error {
	m, err := p.prepare(ctx, image, false)
	if err != nil {
		return err
	}
	defer m.close()
	if err := errors.Join(p.ignoreShared(ctx), p.monitor.Stop(ctx)); err != nil {
		return err
	}
	if _, err := m.run(ctx); err != nil {
		return err
	}
	return m.awaitWritten(ctx)
}

// LoadDevices makes a QEMU with -incoming defer load an image of SaveDevices, and lets its guest run.
func (p *Guest) LoadDevices(ctx context.Context, image string) error {
	if err := p.ignoreShared(ctx); err != nil {
		return err
	}
	err := p.monitor.Execute(ctx, "migrate-incoming", map[string]string{"uri": "exec:cat '" + image + "'"}, nil)
	if err != nil {
		return err
	}
	return p.ContinueLoaded(ctx)
}
