package peer

import (
	"context"
	"fmt"
	"time"

	"fermata/protocol/wait"
)

// SnapshotTag is the name of the snapshot that SaveVM takes, for -loadvm.
const SnapshotTag = "peer"

// SaveVM stores the guest in an internal snapshot. It needs a drive in the format qcow2.
func (p *Guest) SaveVM(ctx context.Context) error {
	var complaint string
	err := p.monitor.Execute(ctx, "human-monitor-command", map[string]string{"command-line": "savevm " + SnapshotTag},
		&complaint)
	if err == nil && complaint != "" {
		err = fmt.Errorf("savevm: %s", complaint)
	}
	return err
}

// useMappedRAM makes migrations store each page at its own place in a file, with a thread for each of two channels.
// That needs QEMU 9.0.
func (p *Guest) useMappedRAM(ctx context.Context) error {
	type capability struct {
		Name string `json:"capability"`
		On   bool   `json:"state"`
	}
	err := p.monitor.Execute(ctx, "migrate-set-capabilities",
		map[string][]capability{"capabilities": {{"mapped-ram", true}, {"multifd", true}}}, nil)
	if err != nil {
		return err
	}
	return p.monitor.Execute(ctx, "migrate-set-parameters", map[string]int{"max-bandwidth": 0, "multifd-channels": 2}, nil)
}

// SaveMapped stops the guest for good, and stores it with the capability mapped-ram.
func (p *Guest) SaveMapped(ctx context.Context, image string) error {
	if err := p.useMappedRAM(ctx); err != nil {
		return err
	}
	if err := p.monitor.Stop(ctx); err != nil {
		return err
	}
	if err := p.monitor.Execute(ctx, "migrate", map[string]string{"uri": "file:" + image}, nil); err != nil {
		return err
	}
	return wait.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		var now struct{ Status string }
		if err := p.monitor.Execute(ctx, "query-migrate", nil, &now); err != nil || now.Status != "failed" {
			return now.Status == "completed", err
		}
		return false, fmt.Errorf("QEMU cannot write %s", image)
	})
}

// LoadMapped makes a QEMU with -incoming defer load an image of SaveMapped, and lets its guest run.
func (p *Guest) LoadMapped(ctx context.Context, image string) error {
	if err := p.useMappedRAM(ctx); err != nil {
		return err
	}
	if err := p.monitor.Execute(ctx, "migrate-incoming", map[string]string{"uri": "file:" + image}, nil); err != nil {
		return err
	}
	return p.ContinueLoaded(ctx)
}
