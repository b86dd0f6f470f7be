package repository_test

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/internal/account"
	"fermata/protocol/mustrun"
)

// squashedIn names the repository for a process of root that has no right to other users' files.
const squashedIn = "FERMATA_TEST_SQUASHED_IN"

func TestAccount_ServesRootWhetherSquashedOrNot(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	if dir := os.Getenv(squashedIn); dir != "" {
		if _, err := os.ReadDir(filepath.Join(dir, "packs")); !errors.Is(err, fs.ErrPermission) {
			t.Fatalf("root is not squashed: %v", err)
		}
		r := mustOpen(t, repository.Config{Dir: dir}, 1)
		wantRestore(t, r, 1, guestImages(1))
		mustCheckpoint(t, r, 2, guestImages(2))
		if _, err := prune.Delete(t.Context(), r, "web", 1); err != nil {
			t.Fatal(err)
		}
		return
	}
	dir := t.TempDir()
	a := &account.Account{UID: 1234, GID: 1235}
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), a.Give(dir)); err != nil {
		t.Fatal(err)
	}
	r := mustCreate(t, repository.Config{Dir: dir})
	mustCheckpoint(t, r, 1, guestImages(1))
	node := exec.CommandContext(t.Context(), "setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner,-chown",
		"--inh-caps=-all", os.Args[0], "-test.run=^"+t.Name()+"$")
	node.Env = append(os.Environ(), squashedIn+"="+dir)
	if out, err := node.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	wantRestore(t, r, 2, guestImages(2))
	for _, path := range allFiles(t, vfs.OS{}, dir) {
		var st syscall.Stat_t
		if err := syscall.Stat(path, &st); err != nil || st.Uid != 1234 || st.Gid != 1235 || st.Mode&0o027 != 0 {
			t.Errorf("%s has owner %d:%d and mode %o: %v", path, st.Uid, st.Gid, st.Mode, err)
		}
	}
}

// symbolicLinks behaves like BeeGFS with sysCreateHardlinksAsSymlinks.
type symbolicLinks struct{ vfs.OS }

func (symbolicLinks) Link(oldName, newName string) error { return os.Symlink(oldName, newName) }

func TestCreate_RefusesLinksThatAreSymbolic(t *testing.T) {
	dir := t.TempDir()
	_, err := repository.Create(t.Context(), repository.Config{Dir: dir, FS: symbolicLinks{}})
	if left, _ := os.ReadDir(dir); !errors.Is(err, repository.ErrNoHardLinks) || len(left) > 0 {
		t.Errorf("got %v, and the files %v", err, left)
	}
}
