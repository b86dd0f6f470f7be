package tier

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// A link into another file system stands for the mount.
func TestOpen_WaitsForTheMountOfItsTier(t *testing.T) {
	p, point := &pair{TB: t}, filepath.Join(t.TempDir(), "mnt")
	mounted, err := os.MkdirTemp("/dev/shm", "tier-test-")
	p.check(err)
	t.Cleanup(func() { p.check(os.RemoveAll(mounted)) })
	cfg := Config{Settings: Settings{Dir: point + "/tier", Bytes: 1}, StateDir: t.TempDir(), Log: hclog.NewNullLogger()}
	for name, remedy := range map[string]func() error{
		"mount": func() error { return os.Symlink(mounted, point) },
		"move":  func() error { return os.Remove(filepath.Join(cfg.StateDir, "tier-mount")) },
	} {
		p.check(os.RemoveAll(point))
		p.check(os.RemoveAll(filepath.Join(cfg.StateDir, "tier-mount")))
		p.check(os.Symlink(mounted, point))
		p.check(Open(cfg).Close())
		p.check(os.Remove(point))
		s := Open(cfg)
		if _, err := os.Lstat(point); err == nil || s.Status().Usable() || s.reachable() == nil {
			t.Fatalf("the agent uses the empty mount point: %v", s.Status())
		}
		p.check(remedy())
		if s.Retry(); !s.Status().Usable() {
			t.Errorf("after the %s: %v", name, s.Status())
		}
		p.check(s.Close())
	}
}
