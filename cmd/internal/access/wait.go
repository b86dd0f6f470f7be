package access

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/cloudinit"
	"fermata/cmd/internal/retryable"
	"fermata/cmd/internal/shell"
	"fermata/internal/sshlogin"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// The pause after an attempt is as long as the attempt, within these bounds, to leave a slow guest time to boot.
	shortestPause = 500 * time.Millisecond
	longestPause  = 5 * time.Second
	// bootPatience replaces LoginTime. It is the default of sshd's own limit, LoginGraceTime.
	bootPatience = 2 * time.Minute
)

// Wait says how to wait for guests. Only Timeout is required.
type Wait struct {
	Timeout time.Duration
	// CloudInit says what happens after the login.
	CloudInit CloudInit
	// Longer tells the user how to allow more time. By default, the error names the command that waits on.
	Longer string
	// Ready is called for one guest at a time. After LookAtCloudInit, unsettled may be cloudinit.ErrRuns or ErrFailed.
	Ready func(g Guest, unsettled error)
	// Hopeless replaces ForGood.
	Hopeless Verdict
}

// CloudInit is what a Wait does about cloud-init.
type CloudInit int

// The values of CloudInit.
const (
	IgnoreCloudInit CloudInit = iota
	LookAtCloudInit           // and tell Ready
	AwaitCloudInit            // a guest is ready only when it has ended without errors
)

// For returns when each of the guests, which belong to one cluster, has run a command for its user. It fails at once if
// waiting cannot help, and otherwise after the timeout, with a reason.
func (w Wait) For(ctx context.Context, op api.OperatorClient, guests []Guest) error {
	if len(guests) == 0 {
		return ctx.Err()
	}
	if w.Hopeless == nil {
		w.Hopeless = ForGood
	}
	var mu sync.Mutex
	refusing := map[string]bool{} // the guests whose latest attempt has failed; guarded by mu
	hopeless := func(c *api.Cluster, g *api.GuestStatus) bool {
		mu.Lock()
		defer mu.Unlock()
		return refusing[g.GetName()] && w.Hopeless(c, g)
	}
	return Watching(ctx, op, guests[0].Cluster, hopeless, func(ctx context.Context) error {
		return w.forAll(ctx, op, guests, func(g Guest, reason error) {
			mu.Lock()
			defer mu.Unlock()
			refusing[g.Name] = reason != nil
		})
	})
}

// forAll tells tried why a guest is not ready, and then nil.
func (w Wait) forAll(ctx context.Context, op api.OperatorClient, guests []Guest, tried func(Guest, error)) error {
	limited, cancel := context.WithTimeout(ctx, w.Timeout)
	defer cancel()
	group, limited := errgroup.WithContext(limited)
	var mu sync.Mutex
	reasons := map[Guest]error{} // why a guest is not ready; guarded by mu
	for _, g := range guests {
		reasons[g] = errors.New("it has not answered")
	}
	late := func() []Guest {
		mu.Lock()
		defer mu.Unlock()
		return slices.DeleteFunc(slices.Clone(guests), func(g Guest) bool { return reasons[g] == nil })
	}
	for _, g := range guests {
		group.Go(func() error {
			return w.forOne(limited, op, g, func(reason, unsettled error) {
				tried(g, reason)
				mu.Lock()
				defer mu.Unlock()
				if reasons[g] = reason; reason == nil && w.Ready != nil {
					w.Ready(g, unsettled)
				}
			})
		})
	}
	var before map[Guest]signs
	var watching sync.WaitGroup
	watching.Go(func() {
		if wait.For(limited, w.Timeout-w.watch()) == nil {
			before = signsOf(limited, op, late())
		}
	})
	err := group.Wait() // which ends limited
	watching.Wait()
	if err = cmp.Or(err, ctx.Err()); err != nil || len(late()) == 0 {
		return err
	}
	return w.notReady(ctx, op, late(), reasons, before)
}

// forOne tries until the guest is ready or ctx ends. It notes each reason why it is not, and then nil.
func (w Wait) forOne(ctx context.Context, op api.OperatorClient, g Guest, note func(reason, unsettled error)) error {
	for {
		begun := time.Now()
		err := w.try(ctx, op, g, note)
		switch {
		case err == nil || ctx.Err() != nil:
			return nil
		case !retryable.Transient.Has(err) && !errors.Is(err, errNotSetUp):
			return fmt.Errorf("guest %s: %w", g.Name, err)
		}
		pause := shortestPause // a guest that has not even answered has done no work for the attempt
		if errors.Is(err, errNotSetUp) {
			pause = min(max(time.Since(begun), shortestPause), longestPause)
		}
		if note(err, nil); wait.For(ctx, pause) != nil {
			return nil
		}
	}
}

func (w Wait) try(ctx context.Context, op api.OperatorClient, g Guest, note func(reason, unsettled error)) error {
	s, err := logIn(ctx, op, g, "", bootPatience)
	if err != nil {
		return err
	}
	defer func() { _ = s.Close() }()
	var said firstBytes
	if status, err := s.Run(ctx, "true", nil, nil, &said); err != nil {
		return err
	} else if status != 0 {
		return fault.New(fault.Unavailable, "%w: the shell ends with status %d: %s",
			errNotSetUp, status, text.Shown(string(bytes.TrimSpace(said))))
	}
	var unsettled error
	switch w.CloudInit {
	case LookAtCloudInit:
		ctx, cancel := context.WithTimeout(ctx, LoginTime)
		defer cancel()
		// The login has worked, whatever else becomes of the look.
		if err := cloudinit.Await(ctx, s, 0, ""); errors.Is(err, cloudinit.ErrRuns) || errors.Is(err, cloudinit.ErrFailed) {
			unsettled = withLog(g, err)
		}
	case AwaitCloudInit:
		note(cloudinit.ErrRuns, nil)
		err := cloudinit.Await(ctx, s, w.Timeout, "")
		if shell.Killed(err) { // user data may reboot the guest
			return fault.New(fault.Unavailable, "%s", err)
		} else if err != nil {
			return withLog(g, err)
		}
	}
	note(nil, unsettled)
	return nil
}

// withLog adds a hint if cloud-init has failed.
func withLog(g Guest, err error) error {
	switch {
	case !errors.Is(err, cloudinit.ErrFailed):
		return err
	case strings.Contains(err.Error(), "No space left on device"):
		return fault.WithHint(err, LargerDisk)
	}
	return fault.WithHint(err, seeLog(g))
}

func seeLog(g Guest) string {
	return fmt.Sprintf("see fermata exec root@%s -- tail /var/log/cloud-init-output.log", g)
}

// firstBytes keeps the beginning of what is written to it.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	const most = 200
	*b = append(*b, p[:min(len(p), most-len(*b))]...)
	return len(p), nil
}

// notReady returns the error for the guests that are late. It explains the first that has no login, if there is one.
func (w Wait) notReady(ctx context.Context, op api.OperatorClient, late []Guest, reasons map[Guest]error,
	before map[Guest]signs) error {
	longer := cmp.Or(w.Longer, "wait on with "+WaitCommand(late, w.CloudInit == AwaitCloudInit))
	shut := slices.DeleteFunc(slices.Clone(late), func(g Guest) bool { return errors.Is(reasons[g], cloudinit.ErrRuns) })
	if len(shut) == 0 {
		return fault.WithHint(
			fault.New(fault.Deadline, "%w after %s in %s", cloudinit.ErrRuns, w.Timeout, text.Clip(listOf(late), longestList)),
			seeLog(late[0])+"; "+longer)
	}
	g := shut[0]
	err := fault.New(fault.Deadline, "no login after %s to %s; guest %s: %s",
		w.Timeout, text.Clip(listOf(shut), longestList), g.Name, reasons[g].Error())
	if errors.Is(reasons[g], sshlogin.ErrHostKey) || errors.Is(reasons[g], sshlogin.ErrRefused) { // it has booted
		return fault.WithHint(err, "if cloud-init is only slow, "+longer)
	}
	return fault.WithHint(err, w.diagnose(ctx, op, g, before, longer))
}

// longestList bounds the names of guests in a message, in bytes.
const longestList = 200

func listOf(guests []Guest) string {
	var names []string
	for _, g := range guests {
		names = append(names, g.Name)
	}
	return strings.Join(names, ",")
}

// WaitCommand returns the command line that waits for some guests of a cluster, or for all if they are many.
func WaitCommand(guests []Guest, cloudInit bool) string {
	line := "fermata cluster wait " + guests[0].Cluster
	if list := listOf(guests); len(list) <= longestList {
		line += "/" + list
	}
	if cloudInit {
		line += " --cloud-init"
	}
	return line
}
