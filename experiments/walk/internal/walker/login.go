package walker

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/image/content"
	"fermata/experiments/walk/internal/model"
)

const (
	// parcel is the file that logins write, through the overlay.
	parcel = "/parcel"
)

// deliver copies random bytes into a guest. The function that it returns fetches and compares them.
func (a *act) deliver(name string) (fetch func() error, _ error) {
	sent := make([]byte, 1+a.rand.IntN(256<<10))
	_, _ = rand.NewChaCha8([32]byte{byte(a.rand.Uint32()), byte(a.rand.Uint32())}).Read(sent) // it never fails
	local, remote := a.rig.Path(a.newName("parcel")), fmt.Sprintf("%s/%s:%s", a.cluster, name, parcel)
	if err := os.WriteFile(local, sent, 0o644); err != nil {
		return nil, err
	}
	err := a.run("cp %s %s", local, remote)
	if failure := os.Remove(local); failure != nil {
		return nil, failure
	}
	return func() error {
		if err := a.run("cp %s %s", remote, local); err != nil {
			return err
		}
		got, err := os.ReadFile(local)
		// Another step may have put an earlier file back.
		if err == nil && !bytes.Equal(got, sent) && !a.shared {
			return model.WrongData.Found("%s has %d other bytes than the %d that were copied", remote, len(got), len(sent))
		}
		return errors.Join(err, os.Remove(local))
	}, err
}

// login copies a file into a guest and back. In between, it often takes a checkpoint, deletes the file, and rolls back.
func (a *act) login() error {
	name := a.pick(a.guests...)
	fetch, err := a.deliver(name)
	if err != nil {
		return err
	}
	if !a.shared && a.oneIn(2) {
		if err := a.take(); err != nil {
			return err
		}
		if err := a.run("exec %s/%s -- rm %s", a.cluster, name, parcel); err != nil {
			return err
		}
		if err := a.restore("rollback", a.turn.Taken[len(a.turn.Taken)-1].ID, a.loading()); err != nil {
			return err
		}
	}
	if err := fetch(); err != nil || a.shared || !a.Settings.Hooks {
		return err
	}
	return a.await(a.ctx, model.Stuck, func() error { // for the hook after the last cut or restart
		return a.run("exec %s -- test ! -e %s", a.cluster, blueprint.Quiesced)
	})
}

// shutDownAndBoot reboots a guest through a login. It must keep a file that nobody has synced, and its program must
// get the stop signal of the image.
func (a *act) shutDownAndBoot(victim string) error {
	fetch, err := a.deliver(victim)
	if err != nil {
		return err
	}
	if err := a.rebootWith(victim, ""); err != nil {
		return err
	}
	if err := fetch(); err != nil {
		return err
	}
	return a.run("exec %s/%s -- rm %s", a.cluster, victim, content.Stopped)
}
