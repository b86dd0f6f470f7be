// Package harness runs the test commands of a harness that was written for Antithesis, and turns its assertions into
// the facts of a trial. The inits of the containers do the work; see packages witness and testimony.
package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// tick is the time between two looks at what the guests have said.
const tick = 25 * time.Millisecond

// Cluster leads to the guests. Several goroutines call it at once.
type Cluster interface {
	// Run runs a command line as the container's user, until it ends, ctx does, or a fault boots the guest.
	Run(ctx context.Context, guest, line string, stdin io.Reader, stdout io.Writer) error
	// ReadLog returns a console's output since the rewind. With an error, a part is missing.
	ReadLog(ctx context.Context, guest string) ([]byte, error)
	// Ended returns the guests that have powered off or crashed.
	Ended(ctx context.Context) []string
}

// Session follows the harness in one incarnation of a cluster. One goroutine calls its methods.
type Session struct {
	scenario.Antithesis
	cluster Cluster
	talks   sync.WaitGroup

	mu     sync.Mutex
	guests []*guest // their contents are guarded by mu

	commands  []command // of the templates that count
	script    *script   // nil: the trial's drivers cannot run
	spoilt    bool      // a driver was killed before the trial's checkpoint
	continues bool      // from the checkpoint of a trial that has passed
	driven    time.Time // when the drivers were first started
	doubts    []string
}

// Open talks to the guests until ctx ends. Test commands go on after that. The caller must call Wait.
func Open(ctx context.Context, settings scenario.Antithesis, cluster Cluster, guests []string) *Session {
	s := &Session{Antithesis: settings, cluster: cluster}
	for _, name := range guests {
		g := newGuest(name)
		s.guests = append(s.guests, g)
		s.talks.Go(func() { s.keepTalking(ctx, g) })
	}
	s.talks.Go(func() { s.watchEnds(ctx) })
	return s
}

// Wait returns when the talks have ended. Any goroutine may call it.
func (s *Session) Wait() { s.talks.Wait() }

// survey finds the test commands.
func (s *Session) survey(ctx context.Context, stir string) error {
	if err := s.ask(ctx, testimony.Order{Survey: true, Stir: stir}); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []command
	var problems []error
	for _, g := range s.guests {
		for _, c := range g.commands {
			all = append(all, command{c, g})
		}
		for _, p := range g.problems {
			problems = append(problems, fmt.Errorf("guest %s: %s", g.name, text.Shown(p)))
		}
	}
	err := errors.Join(problems...)
	if err == nil {
		s.commands, err = usable(all, s.Template)
	}
	return fault.Wrap(fault.Invalid, err, "")
}

func (s *Session) locked(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

// await reports whether done, which it calls under the lock, has become true in time.
func (s *Session) await(ctx context.Context, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	return wait.Until(ctx, tick, func() (is bool, _ error) {
		s.locked(func() { is = done() })
		return is, nil
	}) == nil
}

// doubt notes why the trial cannot pass, and reports whether there is such an error.
func (s *Session) doubt(err error) bool {
	if err != nil {
		s.doubts = append(s.doubts, text.OneLine(err))
	}
	return err != nil
}
