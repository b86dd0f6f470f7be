// Package lifecycle creates the guests of this node, restores them from checkpoints, releases and
// destroys them, and recovers them after a restart of the agent. Each phase has its own file.
package lifecycle

import (
	"context"
	"errors"
	"sync"

	"fermata/nodeagent/admission"
	"fermata/nodeagent/basecache"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/injector"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/member"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/wire"
	"fermata/vmm/qemu/probe"
)

// Config holds what a Keeper needs to create guests.
type Config struct {
	Host    *guest.Host
	Wire    *wire.Wire
	Rounds  *member.Node
	Storage *storage.Repository
	Files   *hostfile.Files
	Images  *hostfile.Images
	Bases   *basecache.Cache
	Lazy    *lazydisk.Disks
	Faults  *injector.Injector // default: one that nobody else uses
	Binary  string             // path of the QEMU binary
	QEMU    probe.Info         // what that binary supports
	Jail    Jail

	AnonymousRAM bool // see qemu.Config

	Jobs       admission.Dir
	JobBridges []string // those that jobs may use
}

// Keeper manages the guests of a node from their creation to their end.
//
// Concurrency: safe for use by several goroutines.
type Keeper struct {
	Config // immutable

	unidentified chan *guest.Guest // guests whose base images Identify still has to read

	rewinding rewind.Cache
	bootFiles bootCache
	checked   checkedReaders

	room sync.Mutex // serialises reservations of memory, also for shared files; taken before the locks of Host
}

// New returns the Keeper of a node.
func New(cfg Config) *Keeper {
	if cfg.Faults == nil {
		cfg.Faults = injector.New(injector.Config{Host: cfg.Host, Wire: cfg.Wire, Lazy: cfg.Lazy})
	}
	return &Keeper{Config: cfg, unidentified: make(chan *guest.Guest, MaxGuests)}
}

// Leave prepares a cluster for the end of the agent: it destroys the cluster's guests, or detaches
// from them. Before that, it resumes guests that are paused for a round, except those that end at a final one.
func (k *Keeper) Leave(ctx context.Context, c *guest.Cluster, destroy bool) error {
	if destroy {
		c.Doom(ctx)
	}
	err := c.EndRounds(ctx) // before the turn, whose present holder may take long
	if turnErr := c.TakeTurn(ctx); turnErr != nil {
		for _, g := range c.Guests() {
			err = errors.Join(err, g.Pages().Close())
		}
		return errors.Join(err, turnErr) // the next agent finds what that holder created in the journal
	}
	defer c.EndTurn()
	err = errors.Join(err, c.EndRounds(ctx)) // that holder may have created guests, which take part in rounds
	if destroy {
		return k.destroy(ctx, c, err)
	}
	k.Faults.Leave(ctx, c)
	return errors.Join(err, detach(c))
}

// detach closes the connections to a cluster's guests, which keep running.
func detach(c *guest.Cluster) error {
	var errs []error
	for _, g := range c.All() {
		g.Unwatch()
		g.CloseTool()
		g.CloseHooks()
		errs = append(errs, g.Detach())
	}
	return errors.Join(errs...)
}
