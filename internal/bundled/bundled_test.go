package bundled_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fermata/internal/bundled"
	"fermata/protocol/mustrun"
)

const asked = "print-the-path"

func TestMain(m *testing.M) {
	if len(os.Args) == 2 && os.Args[1] == asked {
		fmt.Print(bundled.QEMU.Path())
		return
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newBundle returns the top of a bundle whose program is this test.
func newBundle(t *testing.T) string {
	t.Helper()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	top := filepath.Join(dir, "a b:c")
	self, err := os.ReadFile("/proc/self/exe")
	must(t, errors.Join(err, os.MkdirAll(filepath.Join(top, bundled.Dir), 0o755), os.Mkdir(top+"/bin", 0o755),
		os.WriteFile(top+"/bin/fermata", self, 0o755)))
	return top
}

// finds checks that a program finds the QEMU of the bundle at top, or none if that is empty.
func finds(t *testing.T, program, top string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, asked)
	cmd.Args[0], cmd.Dir, cmd.Env = "fermata", "/", []string{}
	said, err := cmd.Output()
	must(t, err)
	want := ""
	if top != "" {
		want = top + "/lib/fermata/bundle/bin/qemu-system-x86_64"
	}
	if string(said) != want {
		t.Errorf("%s finds %q, want %q", program, said, want)
	}
}

func TestPath_FollowsTheProgram(t *testing.T) {
	top, link := newBundle(t), filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(top+"/bin/fermata", link))
	finds(t, link, top)

	moved := top + " moved"
	must(t, os.Rename(top, moved))
	finds(t, moved+"/bin/fermata", moved)

	must(t, os.Rename(moved+"/bin", moved+"/build"))
	finds(t, moved+"/build/fermata", "")

	// The package installs lib/fermata, too.
	must(t, errors.Join(os.Rename(moved+"/build", moved+"/bin"), os.Remove(filepath.Join(moved, bundled.Dir))))
	finds(t, moved+"/bin/fermata", "")
}

func TestPath_IgnoresThePartsOfAnotherUser(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	top := newBundle(t)
	must(t, os.Chown(filepath.Join(top, bundled.Dir), 4711, 4711))
	finds(t, top+"/bin/fermata", "")
}

func TestPath_FollowsNoLinkThatAnotherUserCouldHaveMade(t *testing.T) {
	top := newBundle(t)
	must(t, errors.Join(os.Rename(top+"/lib", top+"/elsewhere"), os.Symlink("elsewhere", top+"/lib")))
	finds(t, top+"/bin/fermata", "")
}
