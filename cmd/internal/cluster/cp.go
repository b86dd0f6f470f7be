package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// copiesAtOnce limits the guests that "cp" serves at a time. All data passes this machine and the coordinator.
const copiesAtOnce = 16

func newCopyCommand(o *operator) *cobra.Command {
	return o.Follows(&cobra.Command{
		Use:   "cp SOURCE... DESTINATION",
		Short: "Copy files and directories into or out of guests",
		Long: `Copy files and directories into or out of guests, as cp -r does.

One side is [USER@]CLUSTER[/GUESTS]:PATH, where GUESTS is a list such as
g1,g[4-7]; without it, all are meant. A relative PATH starts in the user's home.
Write ./ before a local name with a colon. Unless you name exactly one guest to
copy from, each gets its own directory in DESTINATION. Otherwise a directory
that is to take several files must exist.

A file gets its name only when it is complete, and keeps its permissions, its
time and its holes. Of a growing file, you get a beginning. A new directory
keeps its permissions, except that only its owner may write. Symbolic links
inside directories are copied as links, and hard links as separate files.
Patterns match as in a shell, so * does not match names that begin with a dot.
The copy is flushed to the disk, so that it survives a crash. For that, a guest
needs the command sync. In a trial of a campaign, no guest is flushed, because
that would also save the writes of the program under test.`,
		Example: `  fermata cp ./solver sim:/opt/
  fermata cp 'sim/g1:/scratch/*.h5' results/
  fermata cp sim:/var/log/solver.log logs`,
		Args: atLeast(2),
		RunE: func(c *cobra.Command, args []string) error {
			plan, err := parseCopy(args)
			if err != nil {
				return err
			}
			// A flush reaches the whole disk, and would save what a program under test has not flushed. 0 is the setup.
			trial := o.Env.Getenv("FERMATA_TRIAL")
			plan.flush = trial == "" || trial == "0"
			o.Env.OnInterrupt("unfinished files are removed; the guests keep running")
			return o.Call(c.Context(), "copy to "+args[len(args)-1], func(conn *remote.Conn) error {
				doc, err := o.copy(c.Context(), conn, plan)
				if err != nil {
					return err
				}
				return o.Print(doc)
			})
		},
	})
}

// copyPlan is what the arguments of "cp" ask for.
type copyPlan struct {
	access.Selection
	out   bool // of the guests
	from  []string
	to    string
	flush bool
}

// splitPlace splits an argument into its guests, which are empty for this machine, and its path.
func splitPlace(arg string) (guests, path string) {
	guests, path, found := strings.Cut(arg, ":")
	if !found || guests == "" || strings.ContainsAny(guests[:1], "/.~") {
		return "", arg
	}
	return guests, path
}

func parseCopy(args []string) (p copyPlan, err error) {
	if slices.Contains(args, "") {
		return p, app.Usagef("a source or the destination is empty")
	}
	source, _ := splitPlace(args[0])
	for _, arg := range args[:len(args)-1] {
		guests, path := splitPlace(arg)
		if p.from = append(p.from, path); guests != source {
			return p, app.Usagef("%s and %s are in different places; copy them one after the other", args[0], arg)
		}
	}
	var destination string
	destination, p.to = splitPlace(args[len(args)-1])
	if p.out = source != ""; p.out == (destination != "") {
		return p, app.Usagef("exactly one side must be in guests, such as sim:/opt/ or sim/g1:result")
	}
	p.Selection, err = access.ParseSelection(source + destination)
	return p, err
}

func (o *operator) copy(ctx context.Context, conn *remote.Conn, p copyPlan) (view.Copies, error) {
	guests, err := p.Guests(ctx, conn)
	if err == nil && !p.out {
		err = access.CheckSources(ctx, p.from)
	}
	if err != nil {
		return view.Copies{}, err
	}
	display, err := progress.New(ctx, o.Progress, o.Env.Stderr, o.Env.Terminal)
	if err != nil {
		return view.Copies{}, err
	}
	defer display.Close()
	defer o.Env.RedirectNotices(display)()
	var shows sync.Mutex
	doc := view.Copies{Cluster: p.Cluster, Guests: make([]view.Copy, len(guests))}
	errs := make([]error, len(guests))
	var all errgroup.Group
	all.SetLimit(copiesAtOnce)
	for i, g := range guests {
		all.Go(func() error {
			begun := time.Now()
			var copied access.Copied
			copied, errs[i] = p.with(ctx, conn, g, func(done, total int64) {
				shows.Lock()
				defer shows.Unlock()
				display.Event(&api.Event{Step: "copy", Guest: g.Name, DoneBytes: uint64(done), TotalBytes: uint64(total)})
			})
			for _, name := range copied.Skipped {
				o.Env.Notice("skipped %s, which is no file, directory or link", name)
			}
			doc.Guests[i] = view.Copy{Guest: g.Name, Files: copied.Files, Bytes: copied.Bytes, CopyMS: millisSince(begun)}
			return nil // the other guests go on
		})
	}
	_ = all.Wait()
	if err = ofGuests(guests, errs); err == nil {
		display.Done()
	}
	return doc, err
}

// with makes the copy to or from one guest.
func (p copyPlan) with(ctx context.Context, conn *remote.Conn, g access.Guest, show func(done, total int64)) (
	access.Copied, error,
) {
	s, err := access.Login(ctx, conn, g, p.User)
	if err != nil {
		return access.Copied{}, err
	}
	defer func() { _ = s.Close() }()
	if !p.out {
		copied, err := s.CopyIn(ctx, p.from, p.to, access.CopyOptions{Progress: show, Flush: p.flush})
		if fault.ClassOf(err) == fault.NoSpace {
			err = fault.WithHint(err, access.LargerDisk)
		}
		return copied, err
	}
	if len(p.Names) != 1 {
		p.to = filepath.Join(p.to, g.Name)
		if err := os.MkdirAll(p.to, 0o777); err != nil {
			return access.Copied{}, app.Usage(fmt.Errorf("make the guest's directory: %w", err))
		}
	}
	return s.CopyOut(ctx, p.from, p.to, access.CopyOptions{Progress: show})
}

func millisSince(t time.Time) float64 { return float64(time.Since(t).Microseconds()) / 1000 }
