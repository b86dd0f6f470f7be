package nodeagent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"fermata/imageio/repository"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestAllowedPaths_DefaultSparesTheClustersThatAreOlder(t *testing.T) {
	dir := t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	disks := []*api.DiskSpec{{Name: "d", Path: filepath.Join(dir, "disk"), Format: "raw"}}
	must(os.WriteFile(disks[0].Path, make([]byte, 512), 0o600))
	db, err := bbolt.Open(filepath.Join(dir, "journal.db"), 0o600, nil)
	must(err)
	must(errors.Join(db.Update(func(tx *bbolt.Tx) error { // as an agent without allowed_paths has left it
		clusters, err := tx.CreateBucket([]byte("clusters"))
		must(err)
		return clusters.Put([]byte("old"), []byte(`{"name":"old"}`))
	}), db.Close()))

	for _, allowed := range [][]string{nil, nil, {"/srv"}} { // each is a start of the agent
		a, err := New(Config{
			Name: "n1", StateDir: dir, MemoryDir: dir, Repository: repository.Config{Dir: dir}, Plaintext: true,
			Listen: "127.0.0.1:1", FabricListen: "127.0.0.1:1", AllowedPaths: allowed,
			MemoryBytes: 1 << 30, CaptureBytes: 1 << 30,
		})
		must(err)
		j, err := journal.Open(dir)
		must(err)
		files := hostfile.NewFiles(hostfile.Rules{Allowed: a.cfg.AllowedPaths}, hostfile.AnswerBudget)
		a.exemptClusters(files, j)
		images := hostfile.NewImages(files, j, func(work func() error) error { return work() })
		for cluster, denied := range map[string]bool{"old": allowed != nil, "new": true} {
			must(j.PutCluster(journal.Cluster{Name: cluster}))
			must(j.PutGuest(journal.Guest{Cluster: cluster, Name: "g"}))
			_, err := images.Below(t.Context(), cluster, "g", disks, &hostfile.Bases{})
			if (err != nil) != denied || denied && fault.ClassOf(err) != fault.Denied {
				t.Errorf("cluster %s with allowed_paths %v: %v", cluster, allowed, err)
			}
		}
		must(j.Close())
	}
}
