package lifecycle

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"fermata/nodeagent/cgroup"
	"fermata/protocol/mustrun"

	"golang.org/x/sys/unix"
)

func TestCgroupsFor(t *testing.T) {
	if dir, err := cgroupsFor(NoCgroup); dir != "" || err != nil {
		t.Errorf("cgroupsFor(%q) = %q, %v, want no directory", NoCgroup, dir, err)
	}
	if _, err := cgroupsFor(filepath.Join(t.TempDir(), "x")); err == nil || !strings.Contains(err.Error(), "not on a cgroup2 file system") {
		t.Errorf("a directory on another file system: %v, want it refused", err)
	}
	mustrun.Need(t, mustrun.Cgroup)
	own, err := cgroup.Own()
	if err != nil {
		t.Fatal(err)
	}
	// The next steps need a cgroup that could have been delegated.
	dir := filepath.Join(own.Dir, fmt.Sprintf("fermata-test-%d", os.Getpid()))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(dir)
	if cgroup.Delegated(dir) {
		t.Error("a new cgroup counts as delegated")
	}
	if err := unix.Setxattr(dir, "trusted.delegate", []byte("1"), 0); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		t.Fatal(err)
	} else if err == nil && !cgroup.Delegated(dir) {
		t.Error("a delegated cgroup does not count as delegated")
	}
	below := filepath.Join(dir, "guests")
	if got, err := cgroupsFor(below); got != below || err != nil {
		t.Errorf("cgroupsFor(%q) = %q, %v, want the same directory", below, got, err)
	}
	os.Remove(below)
}

func TestQEMUUser(t *testing.T) {
	if _, err := user.Lookup("nobody"); err == nil {
		if uid, _, err := qemuUser(""); err != nil || uid == 0 {
			t.Errorf("default user: ID %d, %v, want another one than root", uid, err)
		}
	}
	if uid, gid, err := qemuUser("root"); uid != 0 || gid != 0 || err != nil {
		t.Errorf("root: IDs %d and %d, %v, want 0 and 0", uid, gid, err)
	}
	if _, _, err := qemuUser("fermata-absent"); err == nil || !strings.Contains(err.Error(), "useradd --system") {
		t.Errorf("a user that does not exist: %v, want the command that creates it", err)
	}
}
