// Package seed makes the disk from which cloud-init configures a guest: an ISO 9660 image for its data source NoCloud.
package seed

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"

	"github.com/kdomanski/iso9660"

	"fermata/protocol/api"
	"fermata/protocol/login"
)

// label is the name of the volume by which cloud-init finds a seed.
const label = "cidata"

// maxFileBytes bounds a file that ReadFile returns. No file of a seed comes close.
const maxFileBytes = 1 << 20

// Write creates the seed of a guest at path. It holds the private keys of the cluster, so only its owner can read it.
func Write(path, cluster string, guest *api.GuestSpec, keys login.Keys) error {
	return WriteWithGateways(path, cluster, guest, keys, nil)
}

// WriteWithGateways is Write for a guest whose logins come from these addresses. Its sshd will not penalise them.
func WriteWithGateways(path, cluster string, guest *api.GuestSpec, keys login.Keys, gateways []netip.Addr) error {
	if err := write(path, cluster, guest, keys, gateways); err != nil {
		return fmt.Errorf("make the seed for cloud-init: %w", err)
	}
	return nil
}

func write(path, cluster string, guest *api.GuestSpec, keys login.Keys, gateways []netip.Addr) error {
	files, err := filesOf(cluster, guest, keys, gateways)
	if err != nil {
		return err
	}
	image, err := imageOf(files)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(image)
	return errors.Join(err, f.Close())
}

// ReadFile returns a file in the root of the seed at path.
func ReadFile(path, name string) (content []byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if content, err = readFile(f, name); err != nil {
		return nil, fmt.Errorf("read %s in %s: %w", name, path, err)
	}
	return content, nil
}

func readFile(seed io.ReaderAt, name string) ([]byte, error) {
	image, err := iso9660.OpenImage(seed)
	if err != nil {
		return nil, err
	}
	root, err := image.RootDir()
	if err != nil {
		return nil, err
	}
	files, err := root.GetChildren()
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if f.Name() == name && !f.IsDir() {
			return io.ReadAll(io.LimitReader(f.Reader(), maxFileBytes))
		}
	}
	return nil, fs.ErrNotExist
}
