package etcdembed_test

import (
	"context"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"fermata/coordinator/etcdembed"
)

// TestRun_StartsAfterAnInterruptedFirstStart begins with what etcd leaves if it ends just after it has made its log.
func TestRun_StartsAfterAnInterruptedFirstStart(t *testing.T) {
	cfg := etcdembed.Config{Dir: t.TempDir()}
	log, err := wal.Create(nil, filepath.Join(cfg.Dir, "data", "member", "wal"), nil)
	if err == nil {
		err = log.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, serve := range []func(context.Context, *clientv3.Client) error{put, get(t)} {
		if err := run(t, cfg, serve); err != nil {
			t.Fatal(err)
		}
	}
}
