package nodeagent

import (
	"context"
	"sync"
	"testing"
	"time"

	"fermata/imageio/vfs"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
)

// hangingDisk is a file system that can be made to hang: every operation then blocks until it is
// healed.
type hangingDisk struct {
	vfs.OS
	mu    sync.Mutex
	gone  chan struct{} // guarded by mu; closed when the file system is healed; nil if it does not hang
	asked chan struct{} // gets a value when an operation blocks
}

func (d *hangingDisk) hang() (heal func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	gone := make(chan struct{})
	d.gone = gone
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.gone = nil
		close(gone)
	})
}

func (d *hangingDisk) meet() {
	d.mu.Lock()
	gone := d.gone
	d.mu.Unlock()
	if gone == nil {
		return
	}
	select {
	case d.asked <- struct{}{}:
	default:
	}
	<-gone
}

func (d *hangingDisk) Create(name string) (vfs.File, error) { d.meet(); return d.OS.Create(name) }
func (d *hangingDisk) Open(name string) (vfs.File, error)   { d.meet(); return d.OS.Open(name) }
func (d *hangingDisk) List(name string) ([]string, error)   { d.meet(); return d.OS.List(name) }
func (d *hangingDisk) Stat(name string) (vfs.Info, error)   { d.meet(); return d.OS.Stat(name) }
func (d *hangingDisk) Remove(name string) error             { d.meet(); return d.OS.Remove(name) }

func (d *hangingDisk) Rename(oldName, newName string) error {
	d.meet()
	return d.OS.Rename(oldName, newName)
}

func (d *hangingDisk) Link(oldName, newName string) error {
	d.meet()
	return d.OS.Link(oldName, newName)
}

func (d *hangingDisk) SyncDir(name string) error { d.meet(); return d.OS.SyncDir(name) }

func (d *hangingDisk) SyncName(name string) error { d.meet(); return d.OS.SyncName(name) }

// soon is half of the time that a round has to resume its guests.
const soon = 7 * time.Second

// TestStorage_HangHoldsNoRound lets the repository hang while a node prepares or persists a round.
// Meanwhile the round can be aborted or the guests destroyed, and the next round succeeds once the
// file system works again.
func TestStorage_HangHoldsNoRound(t *testing.T) {
	for _, ends := range []string{"finish", "destroy"} {
		for _, at := range []string{"prepare", "persist"} {
			t.Run(at+"/"+ends, func(t *testing.T) {
				machinetest.Promptly(t, soon, ends, func() time.Duration { return endDuringHang(t, at, ends) })
			})
		}
	}
}

// endDuringHang returns how long it takes to end a round that hangs at a step.
func endDuringHang(t *testing.T, at, ends string) time.Duration {
	b := newRig(t, 2)
	b.checkpoint(2)
	ended := make(chan error, 1)
	var heal func()
	if at == "prepare" {
		heal = b.disk.hang()
		go func() {
			_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(3), Nodes: []string{"n1"}, PauseBudgetMs: 1000})
			ended <- err
		}()
	} else {
		if err := b.cut(3, stepBudget); err != nil {
			t.Fatal(err)
		}
		heal = b.disk.hang()
		go func() {
			ended <- b.agent.PersistRound(t.Context(), &api.PersistRoundRequest{Round: b.round(3)}, func(*api.PersistRoundUpdate) error { return nil })
		}()
	}
	defer heal()
	<-b.disk.asked
	begun := time.Now()
	if ends == "finish" {
		b.finish(3, false)
		b.allRun()
		b.nothingCopied()
	} else if err := b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}); err != nil {
		t.Errorf("destroy: %v", err)
	}
	took := time.Since(begun)
	if err := <-ended; err == nil {
		t.Errorf("%s succeeded although the repository hung", at)
	}
	heal()
	if ends == "finish" {
		b.checkpoint(4)
	}
	return took
}

// TestStorage_HangHoldsNoTurn lets the repository hang while guests are restored. When the caller
// gives up, the next call on the cluster must get its turn.
func TestStorage_HangHoldsNoTurn(t *testing.T) {
	b := newRig(t, 1)
	image := b.checkpoint(2)
	heal := b.disk.hang()
	defer heal()
	ctx, cancel := context.WithCancel(t.Context())
	req := b.createRequest("d", 3, &api.GuestSpec{Name: "g1", MemoryBytes: 64 << 20})
	req.Images, req.Packs = image.Guests, image.Packs
	kernel := req.Images[0].Objects[0] // the first that Create reads
	kernel.Kind, kernel.Name = "boot-file", "kernel"
	ended := make(chan error, 1)
	go func() { ended <- b.agent.keeper.Create(ctx, req, nil) }()
	select {
	case <-b.disk.asked:
	case err := <-ended:
		t.Fatalf("create has not used the repository: %v", err)
	}
	cancel()
	if err := <-ended; err == nil {
		t.Error("guests were restored although the repository hung")
	}
	if err := b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "d"}); err != nil {
		t.Errorf("destroy: %v", err)
	}
}
