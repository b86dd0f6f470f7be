package durable

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrNoHardLinks means that a file system cannot hold a repository.
var ErrNoHardLinks = sentinel.New("mismatch", "the file system does not support exclusive hard links, which a repository needs")

// ProbeLinks checks that the file system gives a name to only one of several callers
// of link(2): everything that is decided once relies on this. It also checks that the
// second name outlasts the first. Call it before anything is created in the repository. It
// leaves no files behind.
//
// On error: ErrNoHardLinks, or an error of the file system.
func (d *Dir) ProbeLinks() error {
	dir := d.Path
	if _, err := d.FS.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		dir = filepath.Dir(filepath.Clean(dir))
	}
	token := make([]byte, tokenBytes)
	_, _ = rand.Read(token) // never fails
	probe := filepath.Join(dir, ".fermata-probe."+hex.EncodeToString(token))
	if err := vfs.WriteFile(d.FS, probe, nil); err != nil {
		return err
	}
	second := probe + ".link"
	err := d.FS.Link(probe, second)
	if err != nil {
		return errors.Join(fmt.Errorf("%w (link %s: %w)", ErrNoHardLinks, second, err), d.FS.Remove(probe))
	}
	if again := d.FS.Link(probe, second); !errors.Is(again, fs.ErrExist) {
		err = fmt.Errorf("%w (a second link to %s: %v)", ErrNoHardLinks, second, again)
	}
	if err := errors.Join(err, d.FS.Remove(probe)); err != nil {
		return errors.Join(err, d.FS.Remove(second))
	}
	if _, err = vfs.ReadFile(d.FS, second, 0); errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w (its links are symbolic; on BeeGFS, set sysCreateHardlinksAsSymlinks to false)", ErrNoHardLinks)
	}
	return errors.Join(err, d.FS.Remove(second))
}
