package cluster

import (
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
