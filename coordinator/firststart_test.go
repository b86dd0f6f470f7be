package coordinator_test

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/coordinator"
	"fermata/coordinator/etcdembed"
	"fermata/protocol/fault"
)

func TestCoordinator_CreatesTheRepositoryOnlyAtItsFirstStart(t *testing.T) {
	l := newRig(t)
	remove := func() {
		if err := os.RemoveAll(l.repoDir()); err != nil {
			t.Fatal(err)
		}
	}
	remove()
	c := l.startEtcd("etcd")
	c.awaitLead()
	c.create("web", "a")
	c.stop()

	remove()
	etcd := &etcdembed.Config{Dir: filepath.Join(l.dir, "etcd"), Listen: "unix:" + filepath.Join(l.dir, "etcd.sock")}
	later, err := coordinator.New(coordinator.Config{
		Listen: []string{l.address(0)}, Plaintext: true, Etcd: coordinator.Etcd{Embedded: etcd}, Repository: l.repoConfig(),
	})
	if err != nil {
		t.Fatal(err)
	}
	wantFault(t, later.Run(t.Context()), fault.NotFound, "mount its file system")
	if _, err := os.Stat(l.repoDir()); !os.IsNotExist(err) {
		t.Errorf("the later start has made the directory (%v)", err)
	}
}
