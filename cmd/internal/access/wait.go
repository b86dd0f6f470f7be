package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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

// Wait returns when each guest has run a command for its user. It fails at once if waiting cannot help, and otherwise
// after timeout, with the reason for each guest. ready, which may be nil, is called for one guest at a time.
func Wait(ctx context.Context, op api.OperatorClient, guests []Guest, timeout time.Duration, ready func(Guest)) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	group, limited := errgroup.WithContext(limited)
	var mu sync.Mutex
	reasons := make([]error, len(guests)) // why each guest is not ready
	for i, g := range guests {
		reasons[i] = errors.New("it has not answered")
		group.Go(func() error {
			for {
				begun := time.Now()
				err := try(limited, op, g)
				switch {
				case err == nil:
					mu.Lock()
					defer mu.Unlock()
					if reasons[i] = nil; ready != nil {
						ready(g)
					}
					return nil
				case limited.Err() != nil:
					return nil
				case !passes(err):
					return fmt.Errorf("guest %s: %w", g.Name, err)
				}
				if reasons[i] = err; wait.For(limited, min(max(time.Since(begun), shortestPause), longestPause)) != nil {
					return nil
				}
			}
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return notReady(guests, reasons, timeout)
}

func try(ctx context.Context, op api.OperatorClient, g Guest) error {
	s, err := logIn(ctx, op, g, "", bootPatience)
	if err != nil {
		return err
	}
	defer func() { _ = s.Close() }()
	var said firstBytes
	status, err := s.Run(ctx, "true", nil, nil, &said)
	if err == nil && status != 0 {
		return fault.New(fault.Unavailable, "%w: the shell ends with status %d: %s",
			errNotSetUp, status, text.Shown(string(bytes.TrimSpace(said))))
	}
	return err
}

// firstBytes keeps the beginning of what is written to it.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	const most = 200
	*b = append(*b, p[:min(len(p), most-len(*b))]...)
	return len(p), nil
}

// passes reports whether a later attempt may succeed.
func passes(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Unavailable, fault.Unknown, fault.Aborted, fault.Deadline, fault.Busy:
		return true
	default:
		return errors.Is(err, errNotSetUp)
	}
}

// notReady returns the error for the guests that have a reason, or nil.
func notReady(guests []Guest, reasons []error, timeout time.Duration) error {
	var names []string
	first := -1
	for i, reason := range reasons {
		if reason != nil {
			if names = append(names, guests[i].Name); first < 0 {
				first = i
			}
		}
	}
	if first < 0 {
		return nil
	}
	g := guests[first]
	err := fault.New(fault.Deadline, "no login after %s to %s; guest %s: %s",
		timeout, text.Clip(strings.Join(names, ", "), 200), g.Name, reasons[first].Error())
	if errors.Is(reasons[first], errNotSetUp) {
		return fault.Hinted(err, fault.HintOf(reasons[first]))
	}
	return fault.WithHint(err, "its image needs cloud-init and sshd; see fermata cluster console "+g.Cluster+" "+g.Name)
}
