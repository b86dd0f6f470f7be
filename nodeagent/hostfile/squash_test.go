package hostfile

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

// squashed is set in a process of root that may not read other users' files, as on NFS with root_squash.
const squashed = "FERMATA_TEST_SQUASHED"

func TestImages_ReadAPrivateBaseImageAsTheJobsUser(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	if os.Getenv(squashed) == "" {
		cmd := exec.CommandContext(t.Context(), "setpriv", "--bounding-set=-dac_override,-dac_read_search",
			"--inh-caps=-all", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), squashed+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	dir, user := t.TempDir(), &api.User{Uid: 1234, Gid: 1234}
	base := filled(t, filepath.Join(dir, "base.raw"), 1)
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chown(base.Path, 1234, 1234)); err != nil {
		t.Fatal(err)
	}
	m := imagesOn(t, Rules{Allowed: []string{dir}})
	if _, err := os.ReadFile(base.Path); !errors.Is(err, fs.ErrPermission) {
		t.Fatalf("root is not squashed: %v", err)
	}
	if err := m.Find(As(t.Context(), &api.User{Uid: 4321, Gid: 4321}), base); err == nil {
		t.Error("the job of another user has found the file")
	}
	if err := m.Find(As(t.Context(), user), base); err != nil {
		t.Fatal(err)
	}
	r, err := m.Open(t.Context(), base) // as the repository does, which knows no users
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
}
