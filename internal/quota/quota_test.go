package quota

import (
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestRecord_EnforcesASoftLimitAfterItsTime(t *testing.T) {
	r := record{hardKiB: 10, softKiB: 4, bytes: 5 << 10, bytesDue: 1<<48 | 1000, files: 7}
	for now, left := range map[int64]int64{999: 5 << 10, 1000: 0} {
		q := r.quota("user 1", time.Unix(now, 0))
		if q.Bytes.Left() != left || q.Bytes.Limit() != 4<<10 || q.Files.Left() != math.MaxInt64 {
			t.Errorf("at %d: %+v leaves %d bytes, want %d", now, q, q.Bytes.Left(), left)
		}
	}
}

func TestOfDirectories_FindsQuotasAboveUpToTheMountPoint(t *testing.T) {
	mount, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(mount, "a", "repo")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	attributes := map[string]map[string]uint64{
		dir:                 {"ceph.dir.rbytes": 1, "ceph.quota.max_files": 9, "ceph.dir.rentries": 8},
		filepath.Dir(dir):   {"ceph.dir.rbytes": 2},
		mount:               {"ceph.dir.rbytes": 30, "ceph.quota.max_bytes": 20},
		filepath.Dir(mount): {"ceph.quota.max_bytes": 1},
	}
	got := ofDirectories(dir, func(dir, name string) (uint64, bool) {
		n, ok := attributes[dir][name]
		return n, ok
	})
	want := []Quota{
		{Of: "directory " + dir, Bytes: Amount{Used: 1}, Files: Amount{Used: 8, Hard: 9}},
		{Of: "directory " + mount, Bytes: Amount{Used: 30, Hard: 20}},
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestOn_NeedsTheDirectory(t *testing.T) {
	if _, err := On(t.TempDir()); err != nil {
		t.Error(err)
	}
	if _, err := On(filepath.Join(t.TempDir(), "missing")); !os.IsNotExist(err) {
		t.Errorf("a missing directory: %v", err)
	}
}
