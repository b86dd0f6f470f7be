package storage

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/repository"
)

func TestRepository_NoticesALostMountAndItsReturn(t *testing.T) {
	cfg := repository.Config{Dir: filepath.Join(t.TempDir(), "repository")}
	if _, err := repository.Create(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	r := New(Config{Repository: cfg, Log: hclog.NewNullLogger()})
	r.Open(t.Context(), make(chan struct{}))
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		changes := make(chan string)
		go r.Watch(ctx, func() { changes <- r.Problem() })
		after := func(from, to string) string {
			synctest.Wait()
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
			select {
			case problem := <-changes:
				return problem
			case <-time.After(2 * lookEvery):
				return "no change"
			}
		}
		if got := after(cfg.Dir, cfg.Dir+".away"); !strings.Contains(got, "no repository in "+cfg.Dir) {
			t.Errorf("without its file system: %q", got)
		}
		if _, err := r.Within(ctx); err != nil {
			t.Errorf("transient checkpoints are refused: %v", err)
		}
		if got := after(cfg.Dir+".away", cfg.Dir); got != "" {
			t.Errorf("after its return: %q", got)
		}
	})
}
