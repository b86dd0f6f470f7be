package tier

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// mountRecord is the file in the state directory with two lines: tier.dir, and the mount point of its file system.
const mountRecord = "tier-mount"

// checkMount returns an error while the file system is not mounted on which the tier has been before. An empty
// directory in its place would pass for evidence that the parts are gone.
func (s *Store) checkMount() error {
	if s.cfg.Dir == "" || s.cfg.StateDir == "" {
		return nil
	}
	path := filepath.Join(s.cfg.StateDir, mountRecord)
	record, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	is, err := mountPoint(s.dir)
	if err != nil {
		return err
	}
	if lines := strings.Split(string(record), "\n"); len(lines) == 3 && lines[0] == s.dir {
		if was := lines[1]; was == is {
			return nil
		} else if was != "/" && !strings.HasPrefix(is, was+"/") {
			return fmt.Errorf("its file system is not mounted at %s; mount it, or remove %s if you have moved the tier",
				was, path)
		}
	}
	if err := os.WriteFile(path, []byte(s.dir+"\n"+is+"\n"), 0o600); err != nil {
		s.cfg.Log.Warn("cannot record the mount point of the tier", "error", err)
	}
	return nil
}

// mountPoint returns where the file system begins on which dir is or would be created. It overlooks bind mounts within
// one file system, which come and go with the sandbox of a service.
func mountPoint(dir string) (string, error) {
	at, err := filepath.EvalSymlinks(dir)
	if errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return mountPoint(filepath.Dir(dir))
	}
	for ; err == nil && at != filepath.Dir(at); at = filepath.Dir(at) {
		var here, above unix.Stat_t
		if err = errors.Join(unix.Stat(at, &here), unix.Stat(filepath.Dir(at), &above)); here.Dev != above.Dev {
			break
		}
	}
	return at, err
}
