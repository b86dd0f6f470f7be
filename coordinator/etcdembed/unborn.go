package etcdembed

import (
	"io/fs"
	"os"

	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
)

// dropUnbornLog removes a write-ahead log in which no term has begun. etcd leaves one if its first start is
// interrupted. With that, it would take itself for a member of a cluster without members, and never become ready.
func dropUnbornLog(dataDir string) error {
	dir := datadir.ToWALDir(dataDir)
	if files, _ := fs.Glob(os.DirFS(dir), "*.wal"); len(files) != 1 { // more are long to read, and have seen use
		return nil
	}
	state, err := wal.Verify(nil, dir, &walpb.Snapshot{})
	if err != nil || state.GetTerm() != 0 || state.GetCommit() != 0 { // etcd reports what it cannot read
		return nil
	}
	return os.RemoveAll(dir)
}
