// Package seed makes the disk from which cloud-init configures a guest: an ISO 9660 image for its data source NoCloud.
package seed

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"fermata/internal/seedfile"
	"fermata/protocol/api"
	"fermata/protocol/login"
)

// label is the name of the volume by which cloud-init finds a seed.
const label = "cidata"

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
func ReadFile(path, name string) (content []byte, err error) { return seedfile.Read(path, name) }
