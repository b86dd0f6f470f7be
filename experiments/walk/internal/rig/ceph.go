package rig

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"fermata/experiments/internal/cephfs"
)

// mountCeph starts a CephFS, and gives each host a client for the repository. The clients are not on the hosts'
// network, so a host that is cut off keeps its repository.
func (r *Rig) mountCeph(ctx context.Context) (err error) {
	r.Ceph, err = cephfs.Start(ctx, cephfs.Config{Dir: r.Path("ceph"), Logs: filepath.Join(r.cfg.Dir, "ceph")})
	if err != nil {
		return err
	}
	for _, h := range r.Hosts() {
		if h.Ceph, err = r.Ceph.Mount(ctx, h.Name, h.anchor, h.Dir(Repository)); err != nil {
			return err
		}
	}
	return nil
}

// fillCeph sets a quota that leaves so many bytes.
func (r *Rig) fillCeph(free int64) (Undo, error) {
	used, err := r.Ceph.Used(".")
	if err != nil {
		return nil, err
	}
	return func() error { return r.Ceph.SetQuota(0) }, r.Ceph.SetQuota(used + free)
}

// FeelsQuota returns an error unless the clients of all hosts refuse to write to the repository.
func (r *Rig) FeelsQuota(ctx context.Context) error {
	const script = `trap 'rm -f "$0"' EXIT; head -c 1 /dev/zero >"$0"`
	for _, h := range r.Hosts() {
		err := run(h.command(ctx, "env", "LC_ALL=C", "sh", "-c", script, filepath.Join(h.Dir(Repository), "trial")))
		if err == nil {
			return fmt.Errorf("%s can still write", h.Name)
		} else if !strings.Contains(err.Error(), "quota exceeded") {
			return err
		}
	}
	return nil
}
