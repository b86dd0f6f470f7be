package pager

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/imageio/repository"
	"fermata/protocol/wait/waittest"
)

// absent is a repository that cannot be read.
type absent struct{ Source }

func (absent) Read(context.Context, Block, func(*repository.Opened) error) error { return os.ErrClosed }

func TestServer_AimsAgainWithoutAConnection(t *testing.T) {
	dir := t.TempDir()
	b := Block{Image: repository.Ref{Size: pageBytes}, PageBytes: pageBytes, Record: filepath.Join(dir, "record")}
	if err := errors.Join(b.Begin(), os.Mkdir(filepath.Join(dir, targetName), 0o700)); err != nil {
		t.Fatal(err)
	}
	s, err := Serve(t.Context(), dir, Job{Blocks: []Block{b}}, absent{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	_, first := s.Status()
	waittest.Until(t, 20*time.Second, "another try to read the target", func() bool {
		_, latest := s.Status()
		return !errors.Is(latest, first)
	})
}
