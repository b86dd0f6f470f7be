package hostfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

func TestAs_OpensOnlyWhatTheUserMayRead(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	dir := t.TempDir()
	path := filepath.Join(dir, "kernel")
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.WriteFile(path, []byte("x"), 0o640), os.Chown(path, 0, 4321)); err != nil {
		t.Fatal(err)
	}
	files := NewFiles(Rules{Allowed: []string{dir}}, time.Minute)
	for _, c := range []struct {
		user *api.User
		want error
	}{
		{&api.User{Uid: 1234, Gid: 1234}, fs.ErrPermission},
		{&api.User{Uid: 1234, Gid: 1234, Groups: []uint32{4321}}, nil},
		{nil, nil},
	} {
		if err := files.Copy(As(t.Context(), c.user), io.Discard, path); !errors.Is(err, c.want) {
			t.Errorf("user %v: got %v, want %v", c.user, err, c.want)
		}
	}
}
