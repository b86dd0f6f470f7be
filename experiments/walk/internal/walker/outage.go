package walker

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// evictBases takes the base images outside the repository away from a guest and its node. QEMU's descriptors stay dead
// until the guest has read all its disks, so it needs new ones. It must see no error, and go on by itself.
func (a *act) evictBases() error {
	g := a.guest()
	paths, err := a.basePaths()
	if err != nil || len(paths) == 0 || g.GetPid() == 0 {
		return cmp.Or(err, errSkipped)
	}
	node := a.nodeNamed(g.GetNode())
	a.log("  %s on %s cannot read %s", g.GetName(), node.Name, paths)
	show, err := node.HideFile(a.ctx, paths[0])
	if err != nil {
		return err
	}
	repair, err := rig.Evict(a.ctx, int(g.GetPid()), paths)
	if err != nil {
		return err
	}
	if a.shared { // the other step may need the console, or replace the guest
		return errors.Join(a.hold(show, nil), repair())
	}
	checked := make(chan error, 1)
	go func() {
		console := a.rig.Console(node.Name, a.cluster, g.GetName())
		answer, err := guest.Ask(a.ctx, console, 0, guest.Check, 3*a.patience()+2*a.lease())
		if err == nil && answer.Wrong != "" {
			err = model.WrongData.Found("guest %s has noticed the outage of its base images: %s", g.GetName(), answer.Line)
		} else if err != nil && a.ctx.Err() == nil {
			err = model.Stuck.Found("guest %s has not gone on after the outage of its base images: %v", g.GetName(), err)
		}
		checked <- err
	}()
	err = a.hold(show, nil)
	a.saw("outages", fmt.Sprint("outlasted-", len(checked) == 0))
	return errors.Join(err, <-checked, repair())
}

// basePaths returns those files of the cluster's disks that are where its specification says.
func (a *act) basePaths() (paths []string, err error) {
	s, err := spec.Stored(a.cluster, a.clusterNamed(a.cluster).GetSpecYaml())
	if err != nil {
		return nil, err
	}
	for _, d := range s.Guests[0].Disks {
		if _, err := os.Stat(d.Path); err == nil && !slices.Contains(paths, d.Path) {
			paths = append(paths, d.Path)
		}
	}
	return paths, nil
}
