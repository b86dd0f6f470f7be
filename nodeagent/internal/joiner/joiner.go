// Package joiner puts anonymous memory that was restored lazily on transparent huge pages, while its guest runs.
//
// userfaultfd creates only small pages there. UFFDIO_MOVE could move a huge one in, but only a thread of QEMU itself
// may call it, and the page would arrive without write protection. So the agent follows the filler through the memory,
// and has the kernel join the pages of each chunk that has arrived.
//
// Joining changes no content, and costs almost nothing where it has been done. So the package stores no progress: the
// next agent begins again.
package joiner

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/guest"
	"fermata/protocol/wait"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// lookEvery is the interval between two looks for new guests.
const lookEvery = 250 * time.Millisecond

// Obstacle returns why anonymous memory would lose its huge pages in a lazy restart on this host, or nil.
func Obstacle() error {
	if err := uffd.ProbeJoin(); err != nil && qemu.AnonymousIsHuge() {
		return fmt.Errorf("lazy memory would lose its huge pages: %w", err)
	}
	return nil
}

// Record returns the path of the pager.Block.Record of a guest's block number i. It lasts as long as the guest's QEMU.
func Record(g *guest.Guest, i int) string { return filepath.Join(g.Dir, fmt.Sprintf("arrived-%d", i)) }

// Joins reports whether a guest has memory that was restored lazily, and that can get huge pages.
func Joins(g *guest.Guest) bool {
	if !g.Machine.State().Config.AnonymousRAM {
		return false
	}
	_, err := os.Stat(Record(g, 0))
	return err == nil && qemu.AnonymousIsHuge() && uffd.ProbeJoin() == nil
}

// Run joins the pages of a node's guests until ctx ends.
func Run(ctx context.Context, host *guest.Host) {
	var workers sync.WaitGroup
	defer workers.Wait()
	var known map[*guest.Guest]context.CancelFunc
	for wait.For(ctx, lookEvery) == nil {
		gone := known
		known = map[*guest.Guest]context.CancelFunc{}
		for _, c := range host.Clusters() {
			for _, g := range c.Guests() {
				select {
				case <-g.Machine.Exited(): // another process may get its PID
					continue
				default:
				}
				if known[g] = gone[g]; known[g] == nil {
					known[g] = begin(ctx, &workers, c, g, host.Log)
				}
				delete(gone, g)
			}
		}
		for _, end := range gone {
			end()
		}
	}
}

// begin starts the worker of a guest, if that needs one.
func begin(
	ctx context.Context, workers *sync.WaitGroup, c *guest.Cluster, g *guest.Guest, log hclog.Logger,
) context.CancelFunc {
	ctx, end := context.WithCancel(ctx)
	if !g.Pages().Joined() && Joins(g) {
		w := &worker{cluster: c, guest: g, pages: g.Pages(), pid: g.Machine.PID(), blocks: g.Machine.Memory()}
		workers.Go(func() { w.run(ctx, log.With("cluster", c.Name, "guest", g.Spec.Name)) })
	}
	return end
}
