package batch

import (
	"context"
	"reflect"
	"slices"
	"time"

	"fermata/cmd/internal/container"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/results"
	"fermata/coordinator/spec"
)

// A restart refuses other machines. But a specification also says what its guests boot, and so what they compute, and
// guests that continue ignore that.

// compareBudget bounds the question for the saved specification, while the guests already run.
const compareBudget = 5 * time.Second

// compareSpec warns if the guests that the job has restarted were booted with other things than it names. For
// containers, noteContainers does that.
func (r *runner) compareSpec(ctx context.Context, target remote.Target) {
	ctx, cancel := context.WithTimeout(ctx, compareBudget)
	defer cancel()
	var saved *spec.Spec
	now, _, err := spec.Sent(r.request.GetSpecYaml())
	if err == nil {
		if now.Guests = slices.DeleteFunc(now.Guests, container.IsResolved); len(now.Guests) == 0 {
			return
		}
		saved, err = savedSpec(ctx, target)
	}
	if err != nil {
		r.env.Notice("the guests continue with the specification of their checkpoint, which may not be this job's: %v", err)
	} else if changed := bootChanges(now, saved); len(changed) > 0 {
		r.env.Notice("the guests continue from a checkpoint, so the changes to %s have no effect; %s",
			results.Names(changed), anew)
	}
}

func savedSpec(ctx context.Context, target remote.Target) (s *spec.Spec, err error) {
	err = call(ctx, target, func(conn *remote.Conn) error {
		own, err := ownCluster(ctx, conn)
		if err == nil {
			s, err = spec.Stored(own.GetName(), own.GetSpecYaml())
		}
		return err
	})
	return s, err
}

// bootChanges returns the keys that only a boot reads, and in which some guest differs from its namesake.
func bootChanges(now, saved *spec.Spec) (keys []string) {
	was := map[string]spec.Guest{}
	for _, g := range saved.Guests {
		was[g.Name] = g
	}
	for _, is := range now.Guests {
		held := was[is.Name]
		for key, same := range map[string]bool{
			"kernel": is.Kernel == held.Kernel, "initrd": is.Initrd == held.Initrd, "cmdline": is.Cmdline == held.Cmdline,
			"cloud_init": reflect.DeepEqual(is.CloudInit, held.CloudInit),
			"disks":      slices.Equal(is.Disks, held.Disks),
		} {
			if !same {
				keys = append(keys, key)
			}
		}
	}
	return keys
}
