package peer

import "context"

// UseDirectIO makes SaveMapped and LoadMapped bypass the page cache. That needs QEMU 9.1.
func (p *Guest) UseDirectIO(ctx context.Context) error {
	return p.monitor.Execute(ctx, "migrate-set-parameters", map[string]bool{"direct-io": true}, nil)
}
