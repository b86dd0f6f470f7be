package rig

import (
	"context"
	"errors"
	"os"
	"os/exec"
)

const (
	etcdDir     = "etcd"
	snapshotDir = "etcd-snapshot"
)

// SaveEtcd takes a snapshot of etcd's data.
func (r *Rig) SaveEtcd(ctx context.Context) error {
	return r.copyEtcd(ctx, etcdDir, snapshotDir)
}

// RestoreEtcd takes etcd back to that snapshot.
func (r *Rig) RestoreEtcd(ctx context.Context) error {
	return r.copyEtcd(ctx, snapshotDir, etcdDir)
}

func (r *Rig) copyEtcd(ctx context.Context, from, to string) error {
	powerOn, err := r.Head.PowerOff(ctx)
	if err == nil {
		err = errors.Join(os.RemoveAll(r.Path(to)), run(exec.Command("cp", "-a", r.Path(from), r.Path(to))))
	}
	return errors.Join(err, powerOn())
}
