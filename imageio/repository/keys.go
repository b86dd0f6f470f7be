package repository

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"fermata/imageio/durable"
	"fermata/imageio/seal"
	"fermata/imageio/vfs"
)

// cipherName names the encryption in an encrypted repository's record.
const cipherName = "aes-256-gcm-hkdf-sha-256"

// ownerName returns the context that binds a wrapped data key to this repository.
func (r *Repository) ownerName() string { return "repository " + r.id }

// Keys lists the IDs of the keys that open the repository, sorted. The list is empty if the
// repository is not encrypted.
func (r *Repository) Keys() ([]string, error) {
	names, err := r.files.List(r.keysDir())
	if err != nil {
		return nil, fmt.Errorf("list keys: %w", err)
	}
	var ids []string
	for _, name := range names {
		name = strings.TrimSuffix(name, condemnedSuffix) // the key still opens the repository
		if id, ok := strings.CutPrefix(name, r.id+"."); ok && strings.HasSuffix(id, keySuffix) {
			ids = append(ids, strings.TrimSuffix(id, keySuffix))
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// KeyID returns the ID of the key that has opened the repository, or an empty string if it
// is not encrypted.
func (r *Repository) KeyID() string {
	if r.cfg.Key == nil {
		return ""
	}
	return r.cfg.Key.ID()
}

// openDomain unwraps the data key with the configured key.
//
// On error: ErrWrongKey, damage, or the error of the file system.
func (r *Repository) openDomain() error {
	key := *r.cfg.Key
	data, err := vfs.ReadFile(r.files.FS, r.keyPath(key.ID()), seal.WrappingKind().MaxLen())
	if errors.Is(err, fs.ErrNotExist) { // a removal may have been killed
		data, err = vfs.ReadFile(r.files.FS, r.keyPath(key.ID())+condemnedSuffix, seal.WrappingKind().MaxLen())
	}
	if errors.Is(err, fs.ErrNotExist) {
		ids, lerr := r.Keys()
		return errors.Join(fmt.Errorf("%s does not open it; keys that do: %s: %w", key, strings.Join(ids, ", "), ErrWrongKey), lerr)
	}
	if err != nil {
		return err
	}
	body, err := seal.WrappingKind().Decode(data)
	if err != nil {
		return err
	}
	w, err := seal.DecodeWrapping(body)
	if err != nil {
		return err
	}
	r.files.Domain, err = w.Open(key, r.ownerName())
	return err
}

// AddKey lets another key open the repository. Adding one again succeeds.
//
// On error: ErrNotEncrypted.
func (r *Repository) AddKey(key seal.Key) error {
	if r.files.Domain == nil {
		return fmt.Errorf("add %s: %w", key, ErrNotEncrypted)
	}
	if err := r.writeKey(key); err != nil {
		return fmt.Errorf("add %s: %w", key, err)
	}
	return nil
}

// writeKey wraps the data key with key and stores it durably. A crash leaves either the
// whole file or none.
func (r *Repository) writeKey(key seal.Key) error {
	data, err := seal.EncodeWrapping(key, r.files.Domain, r.ownerName())
	if err != nil {
		return err
	}
	token, err := r.files.Names.Token()
	if err != nil {
		return err
	}
	if err := r.files.Ensure(r.keysDir()); err != nil {
		return err
	}
	path := r.keyPath(key.ID())
	return r.files.Write(path+"."+token+durable.TempSuffix, path, data)
}

// RemoveKey revokes a key, so that it no longer opens the repository. It does not remove the
// key that has opened this Repository, so that one key always remains, even if another process
// removes that key at the same time.
//
// Somebody who has copied the data key before can still read everything in the repository,
// now and later. To prevent that, copy the checkpoints to a new repository.
//
// On error: ErrKeyInUse, ErrNotFound, ErrNotEncrypted, or ErrWrongKey if the key that has opened
// this Repository has been removed.
func (r *Repository) RemoveKey(id string) error {
	ids, err := r.Keys()
	switch {
	case err != nil:
	case r.files.Domain == nil:
		err = ErrNotEncrypted
	case id == r.KeyID():
		err = ErrKeyInUse
	case !slices.Contains(ids, id):
		err = fmt.Errorf("keys that open it are %s: %w", strings.Join(ids, ", "), ErrNotFound)
	default:
		for there := true; there && err == nil; { // RenewRecord may have put it back before its copy was removed
			if err = r.revoke(id); err == nil {
				_, gone := r.files.FS.Stat(r.keyPath(id))
				if there = gone == nil; !errors.Is(gone, fs.ErrNotExist) {
					err = gone
				}
			}
		}
	}
	if err != nil {
		return fmt.Errorf("remove key %.40q: %w", id, err)
	}
	return nil
}

// revoke removes a key unless the key that has opened this Repository is gone.
//
// The order of its steps keeps the last key: it first condemns one key, and then checks that the
// other one is not condemned. If two processes condemn each other's key, at least one notices.
func (r *Repository) revoke(id string) error {
	path := r.keyPath(id)
	err := r.files.FS.Rename(path, path+condemnedSuffix)
	condemned := err == nil
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	} // otherwise another removal has condemned it
	_, err = r.files.FS.Stat(r.keyPath(r.KeyID()))
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("the repository was opened with %s, which is being removed, too: %w", r.cfg.Key, ErrWrongKey)
	}
	if err == nil {
		return r.removeKeyFiles(id)
	}
	if condemned {
		err = errors.Join(err, r.files.FS.Rename(path+condemnedSuffix, path), r.files.FS.SyncDir(r.keysDir()))
	}
	return err
}

// removeKeyFiles removes the file of a condemned key, and temporary files that a killed writeKey
// has left.
func (r *Repository) removeKeyFiles(id string) error {
	names, err := r.files.List(r.keysDir())
	if err != nil {
		return err
	}
	for _, name := range names {
		path := filepath.Join(r.keysDir(), name)
		if !strings.HasPrefix(path, r.keyPath(id)+".") {
			continue
		}
		if err := r.files.FS.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return r.files.FS.SyncDir(r.keysDir())
}

func (r *Repository) keysDir() string { return filepath.Join(r.files.Path, keysName) }

// keyPath returns the path of a key's file. The name includes the ID of the repository,
// because two processes may create a repository at the same time with the same key.
func (r *Repository) keyPath(keyID string) string {
	return filepath.Join(r.keysDir(), r.id+"."+keyID+keySuffix)
}
