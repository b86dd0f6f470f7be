package cache

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/protocol/fault"
)

// Description returns the content of the entry's image.json.
func (e Entry) Description() ([]byte, error) { return json.Marshal(e) }

// Described returns the entry with a path, if this is its description.
func Described(path string, description []byte) (e Entry, is bool) {
	is = nameOf(description) == filepath.Base(filepath.Dir(path)) && json.Unmarshal(description, &e) == nil
	e.Path = path
	return e, is
}

// Whole reports whether a path has its file system. It reads all of that if it knows the description, which may be
// nil. The entry then gets that back, too.
func (c Cache) Whole(ctx context.Context, path string, description []byte, p source.Progress) (bool, error) {
	root, err := os.Open(path)
	if err != nil {
		return false, unlessMissing(err)
	}
	defer func() { _ = root.Close() }() // only read
	beside := filepath.Join(filepath.Dir(path), descriptionFile)
	if description == nil {
		description, _ = os.ReadFile(beside) // nobody who has the path needs it
	}
	want, known := Described(path, description)
	if !known {
		return true, nil
	}
	var is Entry
	if err := is.measure(ctx, root, p); err != nil || is.SHA256 != want.SHA256 {
		return false, err
	}
	return true, put(beside, description)
}

// errOther does not end a refill, because another edition of the converter may give the right bytes.
var errOther = fault.New(fault.Mismatch, "it has other content than the guests were made from")

// Refill converts an image to the path that it has had, and that is not Whole. If that gives other bytes, it changes
// nothing, and the class of the error is Mismatch.
func (c Cache) Refill(ctx context.Context, path string, description []byte, image source.Image, p source.Progress,
	waits func()) (err error) {
	want, release := filepath.Base(filepath.Dir(path)), c.keepLayers(image)
	defer func() {
		if err == nil || errors.Is(err, errOther) {
			release()
		}
	}()
	return c.alone(ctx, image.Identity(), waits, func(prefix string) error {
		if whole, err := c.Whole(ctx, path, description, p); whole || err != nil { // another has been quicker
			return err
		}
		_, absent := os.Stat(path)
		for _, edition := range []rootfs.Edition{rootfs.Current, rootfs.First} {
			var layered bool
			err := c.convertIn(ctx, prefix, image, edition, p, func(dir, name string, e Entry) error {
				if layered = e.FileSystem == "erofs"; name != want {
					return errOther
				}
				if absent == nil { // it is damaged
					if err := os.Rename(filepath.Join(dir, rootFile), path); err != nil {
						return err
					}
				}
				if err := c.publish(dir, name); err != nil || edition != rootfs.Current { // which new guests must not get
					return err
				}
				_, _ = stopSignal(ctx, c.path(name), image) // so that a later Get needs no registry
				_ = (&Entry{Path: path}).ReadService(ctx, image)
				return c.offer(name, image)
			})
			if !errors.Is(err, errOther) || !layered {
				return err
			}
		}
		return errOther
	})
}
