package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
	"fermata/protocol/mustrun"
)

func TestJournal_SurvivesReopen(t *testing.T) {
	dir := t.TempDir()
	j, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	cluster := Cluster{Name: "c", Fence: 7, Epoch: 3, Released: true, Peers: map[string]string{"n2": "a:1"}}
	guest := Guest{Cluster: "c", Name: "g1", Spec: json.RawMessage(`{"name":"g1"}`), Created: true}
	gone := Guest{Cluster: "c", Name: "g2", Spec: json.RawMessage(`{}`)}
	for _, err := range []error{
		j.PutCluster(cluster), j.PutGuest(guest), j.PutGuest(gone),
		j.DeleteGuest("c", "g2"), j.PutRound("c", []byte("record")),
		j.PutRound("ended", []byte("record")), j.DeleteRound("ended"), j.Close(),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	j, err = Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	clusters, err := j.Clusters()
	if err != nil {
		t.Fatal(err)
	}
	guests, err := j.Guests()
	if err != nil {
		t.Fatal(err)
	}
	rounds, err := j.Rounds()
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(map[string]Cluster{"c": cluster}, clusters); d != "" {
		t.Error(d)
	}
	if d := cmp.Diff([]Guest{guest}, guests); d != "" {
		t.Error(d)
	}
	if d := cmp.Diff(map[string][]byte{"c": []byte("record")}, rounds); d != "" {
		t.Error(d)
	}
}

func TestOpen_RefusesSecondOwner(t *testing.T) {
	dir := t.TempDir()
	j, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	if _, err := Open(dir); !errors.Is(err, ErrLocked) {
		t.Errorf("second open = %v, want ErrLocked", err)
	}
}

// TestPutDigest_InAFullTable replaces a digest, which must not cost another one, then adds one.
func TestPutDigest_InAFullTable(t *testing.T) {
	j, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	err = j.update(func(tx *bbolt.Tx) error {
		for i := range uint64(maxDigests) {
			if err := tx.Bucket(bucketDigests).Put(digestKey(1, i), []byte("{}")); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ device, kept uint64 }{{1, maxDigests}, {2, maxDigests - 1}} {
		d := Digest{Device: c.device, Inode: 7, SHA256: "new"}
		if err := j.PutDigest(d); err != nil {
			t.Fatal(err)
		}
		if got, err := j.Digest(d.Device, d.Inode); err != nil || got != d {
			t.Errorf("digest %+v, %v, want %+v", got, err, d)
		}
		kept := uint64(0)
		err := each(j.db, bucketDigests, func(key string, _ Digest) {
			if strings.HasPrefix(key, "1:") {
				kept++
			}
		})
		if err != nil || kept != c.kept {
			t.Errorf("after a digest of device %d, %d of device 1 are left, %v, want %d", c.device, kept, err, c.kept)
		}
	}
}

// TestJournal_HasItsRoom writes records while the file system is full.
func TestJournal_HasItsRoom(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS) // mounting takes root, too
	dir := t.TempDir()
	mounttest.Mount(t, "tmpfs", dir, "size=16m")
	j, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 16<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the file system: %v, want ENOSPC", err)
	}
	for i := range 1000 {
		if err := j.PutGuest(Guest{Cluster: "c", Name: fmt.Sprintf("g%d", i%100), Spec: []byte(`"` + strings.Repeat("x", 4096) + `"`)}); err != nil {
			t.Fatalf("record %d on a full file system: %v", i, err)
		}
	}
}
