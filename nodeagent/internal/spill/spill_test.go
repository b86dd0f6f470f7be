package spill

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/internal/machinetest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newDisk(t *testing.T, encrypt bool) *Disk {
	return New(Config{
		Dir: machinetest.DiskDir(t), Room: func() (int64, error) { return 8 * PieceBytes, nil },
		Encrypt: func() bool { return encrypt }, Log: hclog.NewNullLogger(),
	})
}

const secret = "a secret of 16 B"

func secrets() []byte {
	b := newBuffer().Bytes()
	copy(b, strings.Repeat(secret, PieceBytes/len(secret)))
	return b
}

func put(t *testing.T, d *Disk) *Piece {
	t.Helper()
	p, err := d.Put(secrets())
	must(t, err)
	return p
}

// raw opens the file of a piece as somebody else would.
func raw(t *testing.T, p *Piece) *os.File {
	f, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", p.file.Fd()), os.O_RDWR, 0)
	must(t, err)
	t.Cleanup(func() { must(t, f.Close()) })
	return f
}

func TestPiece_ComesBackUnlessTheDiskHasChangedIt(t *testing.T) {
	for _, encrypt := range []bool{false, true} {
		d := newDisk(t, encrypt)
		intact, damaged := put(t, d), put(t, d)
		onDisk := make([]byte, 2*PieceBytes)
		_, err := raw(t, intact).ReadAt(onDisk, 0)
		must(t, err)
		alike := bytes.Equal(onDisk[:64], onDisk[PieceBytes:][:64])
		if bytes.Contains(onDisk, []byte(secret)) == encrypt || alike == encrypt {
			t.Errorf("with encryption %t, the disk has %q and %q", encrypt, onDisk[:16], onDisk[PieceBytes:][:16])
		}
		if names, _ := os.ReadDir(d.cfg.Dir); len(names) > 0 {
			t.Errorf("a crash would leave %v", names)
		}
		_, err = raw(t, damaged).WriteAt([]byte{onDisk[damaged.off+9] ^ 1}, damaged.off+9)
		must(t, err)
		if back, err := intact.Read(t.Context()); err != nil || !bytes.Equal(back.Bytes(), secrets()) || !d.Ready() {
			t.Errorf("the intact piece: %v, or other bytes", err)
		}
		if _, err := damaged.Read(t.Context()); !errors.Is(err, errDamaged) || d.Ready() {
			t.Errorf("the damaged piece: %v, and the disk is ready: %t", err, d.Ready())
		}
		intact.Free()
		damaged.Free()
	}
}

func TestDisk_KeepsItsLimitsAndUsesPlacesAgain(t *testing.T) {
	for limit, fit := range map[int64]int{0: 4, 3*PieceBytes - 1: 2} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisk(t, false)
			d.cfg.Limit, d.cfg.Room = limit, func() (int64, error) { return 8*PieceBytes - d.size, nil }
			var pieces []*Piece
			for range fit {
				pieces = append(pieces, put(t, d))
			}
			if _, err := d.Put(secrets()); err == nil || d.Ready() {
				t.Fatalf("after %d pieces: %v, and the disk is ready: %t", fit, err, d.Ready())
			}
			pieces[0].Free()
			if time.Sleep(retryAfter); !d.Ready() {
				t.Error("the disk is not tried again")
			}
			pieces[0] = put(t, d)
			for _, p := range pieces {
				p.Free()
			}
			synctest.Wait()
			if _, err := pieces[0].file.Stat(); !errors.Is(err, os.ErrClosed) {
				t.Errorf("the file outlasts its pieces: %v", err)
			}
		})
	}
}

func TestDisk_IsNotReadyWhileAWriteHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, hang := newDisk(t, false), make(chan int64)
		d.cfg.Room = func() (int64, error) { return <-hang, nil }
		go func() { put(t, d).Free() }()
		if time.Sleep(2 * slowWrite); d.Ready() {
			t.Error("the disk is ready while it hangs")
		}
		hang <- 2 * PieceBytes
		if synctest.Wait(); !d.Ready() {
			t.Error("the disk is not ready afterwards")
		}
	})
}

func TestPiece_AbandonsAReadThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, hang := newDisk(t, false), make(chan error)
		defer close(hang)
		d.readAt = func(*os.File, []byte, int64) (int, error) { return 0, <-hang }
		p := put(t, d)
		defer p.Free()
		round, end := context.WithTimeout(t.Context(), time.Second)
		defer end()
		if _, err := p.Read(round); !errors.Is(err, context.DeadlineExceeded) || !d.Ready() {
			t.Errorf("at the end of the round: %v, and the disk is ready: %t", err, d.Ready())
		}
		if _, err := p.Read(t.Context()); err == nil || d.Ready() {
			t.Errorf("in a round that lasts: %v, and the disk is ready: %t", err, d.Ready())
		}
	})
}

func TestCheck_AcceptsOnlyADisk(t *testing.T) {
	_, err := Check(machinetest.DiskDir(t))
	must(t, err)
	for _, dir := range []string{machinetest.MemoryDir(t), "/no/such/dir"} {
		if _, err := Check(dir); err == nil || !strings.Contains(err.Error(), dir) {
			t.Errorf("%s: %v", dir, err)
		}
	}
}

func TestCheck_GivesUpOnADiskThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := make(chan error)
		defer close(hang)
		if _, err := checkWith("/local", func(string) (uint64, error) { return 1, <-hang }); err == nil {
			t.Error("the disk counts as fit")
		}
	})
}
