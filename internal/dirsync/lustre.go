package dirsync

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"syscall"
)

// Directory is an open directory, as far as ThroughFiles needs it.
type Directory interface {
	// Open opens a regular file. Anything else counts as fs.ErrNotExist.
	Open(name string) (File, error)
	Create(name string) (File, error)
	Remove(name string) error
	Names() ([]string, error)
}

// File is an open regular file.
type File interface {
	// SetSameMode calls fchmod(2) with the mode that the file has.
	SetSameMode() error
	Sync() error
	Close() error
}

// ThroughFiles makes one name of a directory on Lustre durable, or all names if name is empty. It relies on these
// facts of Lustre's source:
//
//   - A metadata server commits its changes in their order. A change on several servers is logged on each of them, so
//     it survives if one has committed it.
//   - The client asks the server of a regular file to commit at the first fsync(2) of the file, and again only after a
//     change of its attributes (lli_synced_to_mds in ll_fsync and ll_setattr_raw).
//   - The server then commits unless it has committed the file's version (mdt_object_sync). Creating, linking,
//     renaming and a change of mode give a file a new version.
//
// So a file makes its own name durable, and a new file, which is on the server of its directory, all names. In a
// striped directory, the new file covers only the names of one stripe.
//
// A caller who can neither create a file there nor change one has no means, and gets no error.
func ThroughFiles(d Directory, name string) error {
	if name != "" {
		if done, err := throughExisting(d, name); done || err != nil {
			return err
		}
	}
	if err := throughNew(d); !isRefusal(err) {
		return err
	}
	names, err := d.Names()
	if err != nil {
		return err
	}
	for _, name := range names[:min(len(names), maxTried)] {
		if done, err := throughExisting(d, name); done || err != nil {
			return err
		}
	}
	return nil
}

// maxTried limits the work in a directory whose files all belong to others.
const maxTried = 16

// isRefusal reports whether an error says that this process may not make a change at present.
func isRefusal(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) ||
		errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.ENOSPC)
}

// throughExisting reports whether the server of a file has certainly committed. If the file belongs to somebody else,
// it still syncs it, which suffices the first time.
func throughExisting(d Directory, name string) (done bool, err error) {
	f, err := d.Open(name)
	if errors.Is(err, fs.ErrNotExist) || isRefusal(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	err = f.SetSameMode()
	if done = err == nil; done || isRefusal(err) {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); errors.Is(err, fs.ErrNotExist) { // it was removed meanwhile
		return false, nil
	}
	return done, err
}

// throughNew removes its file before the sync, so that a power failure does not bring it back.
func throughNew(d Directory) error {
	name := ".fermata-sync." + rand.Text()
	f, err := d.Create(name)
	if err != nil {
		return err
	}
	return errors.Join(d.Remove(name), f.Sync(), f.Close())
}
