package cluster

import (
	"cmp"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/protocol/api"
)

// loadingHelp explains loadingFlags in the help of a command.
const loadingHelp = `Large base images are lazy by default: a guest runs while its node still copies
them from the repository. "fermata cluster show" reports how much is missing.`

// loadingFlags are the flags that say when nodes copy disks from the repository.
type loadingFlags struct{ lazy, eager bool }

func (f *loadingFlags) add(c *cobra.Command) {
	c.Flags().BoolVar(&f.lazy, "lazy-disks", false, "copy all disks while the guests run")
	c.Flags().BoolVar(&f.eager, "eager-disks", false, "copy all disks before the guests run")
}

func (f *loadingFlags) value() (api.DiskLoading, error) {
	switch {
	case f.lazy && f.eager:
		return 0, app.Usagef("give --lazy-disks or --eager-disks, not both")
	case f.lazy:
		return api.DiskLoading_DISK_LOADING_LAZY, nil
	case f.eager:
		return api.DiskLoading_DISK_LOADING_EAGER, nil
	default:
		return api.DiskLoading_DISK_LOADING_AUTO, nil
	}
}

const memoryHelp = `Guests run before their memory is there, where that is safe and saves time. The
command returns when all of it has arrived and is verified. With --lazy, it
returns as soon as the guests run, and disks are lazy, too. With --eager, all is
loaded first, into new QEMU processes.`

const vendorHelp = `A guest that was saved under KVM needs processors of the same vendor, such as
GenuineIntel or AuthenticAMD; "fermata node show" names that of a node. With
--any-cpu-vendor, it may run on others if those cannot take it, and may then
crash or compute wrong results. It still needs all its CPU features. Its next
checkpoint records the new vendor, so take one soon: automatic recovery keeps
to the vendor of its checkpoint. Nothing is compared for checkpoints that record
no vendor, or for nodes whose agent is too old to report one.`

// restoreFlags are the flags of all commands that restore guests from a checkpoint.
type restoreFlags struct {
	on          []string
	stepClock   bool
	anyVendor   bool
	lazy, eager bool
	disks       loadingFlags
}

// restoreWishes is what restoreFlags ask for.
type restoreWishes struct {
	placement
	disks  api.DiskLoading
	memory api.MemoryLoading
}

func (f *restoreFlags) add(c *cobra.Command, o *operator) {
	c.Flags().StringArrayVar(&f.on, "on", nil, "place guests: `GUEST=NODE`[,…] or NODE[,…]")
	c.Flags().BoolVar(&f.stepClock, "step-clock", false, "set the guests' clocks to the current time")
	c.Flags().BoolVar(&f.anyVendor, "any-cpu-vendor", false, "accept processors of another vendor")
	c.Flags().BoolVar(&f.lazy, "lazy", false, "load memory and disks while the guests run")
	c.Flags().BoolVar(&f.eager, "eager", false, "load memory and disks before the guests run")
	f.disks.add(c)
	if err := c.RegisterFlagCompletionFunc("on", o.CompleteNodes); err != nil {
		panic(err) // the flag is defined above
	}
}

// value returns the wishes. --lazy-disks and --eager-disks take precedence over --lazy and --eager.
func (f *restoreFlags) value() (w restoreWishes, err error) {
	if w.placement, err = parseOn(f.on); err != nil {
		return w, err
	}
	if w.disks, err = f.disks.value(); err != nil {
		return w, err
	}
	switch {
	case f.lazy && f.eager:
		return w, app.Usagef("give --lazy or --eager, not both")
	case f.lazy:
		w.memory, w.disks = api.MemoryLoading_MEMORY_LOADING_LAZY, cmp.Or(w.disks, api.DiskLoading_DISK_LOADING_LAZY)
	case f.eager:
		w.memory, w.disks = api.MemoryLoading_MEMORY_LOADING_EAGER, cmp.Or(w.disks, api.DiskLoading_DISK_LOADING_EAGER)
	}
	return w, nil
}
