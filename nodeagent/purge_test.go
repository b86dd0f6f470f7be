package nodeagent

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"fermata/protocol/api"
)

func TestRounds_LeaveOldPacksAtTheLeadersWord(t *testing.T) {
	const day = 24 * time.Hour
	b := newRig(t, 1)
	b.cache(0, 1)
	first := b.checkpoint(2)
	packs, err := filepath.Glob(filepath.Join(b.agent.cfg.Repository.Dir, "packs", "*", "*.pack"))
	b.need(err)
	for _, path := range packs {
		b.need(os.Chtimes(path, time.Time{}, time.Now().Add(-16*day)))
	}
	if kept := b.checkpoint(3); !slices.ContainsFunc(kept.Packs, func(p string) bool {
		return slices.Contains(first.Packs, p)
	}) {
		t.Fatal("the old packs are left although nobody purges")
	}

	answer := func(_ context.Context, _ string, _, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker,
		_ ...grpc.CallOption,
	) error {
		r := reply.(*api.RegisterReply)
		r.LeaseTtlMs, r.MaxPackAgeMs = 600_000, uint64((15 * day).Milliseconds())
		return nil
	}
	leader, err := grpc.NewClient("passthrough:leader", grpc.WithUnaryInterceptor(answer),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	b.need(err)
	defer func() { _ = leader.Close() }()
	_, err = b.agent.registerOnce(t.Context(), leader)
	b.need(err)
	image := b.checkpoint(4)
	for _, path := range packs {
		b.need(os.Remove(path))
	}
	if got, err := b.restoredCache(image, 0); err != nil || !bytes.Equal(got, fileVersion(1)) {
		t.Errorf("the checkpoint does not outlive the purge: %v", err)
	}
}
