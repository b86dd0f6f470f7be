package hooks

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/protocol/api"
)

// script stands for a guest and its journal, in cases that take a real guest minutes. experiments/trials uses
// the real guest agent.
type script struct {
	mu     sync.Mutex
	silent bool     // guarded by mu
	slow   bool     // commands do not end; guarded by mu
	did    []string // guarded by mu
}

func (s *script) note(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.did = append(s.did, what)
}

func (s *script) setSilent(silent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.silent = silent
}

func (s *script) setSlow(slow bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slow = slow
}

// expect checks what has happened since the previous call.
func (s *script) expect(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(s.did, want) {
		t.Errorf("done: %q, want %q", s.did, want)
	}
	s.did = nil
}

func (s *script) dial(context.Context) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ours, theirs := net.Pipe()
	if !s.silent {
		go s.serve(theirs)
	}
	return ours, nil
}

func (s *script) serve(conn net.Conn) {
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		var req struct {
			Execute   string
			Arguments struct {
				ID   int
				Path string
			}
		}
		_ = json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "\xff")), &req) // the test fails without an answer
		s.mu.Lock()
		answer := fmt.Sprintf(`{"return": {"exited": %t}}`, !s.slow)
		s.mu.Unlock()
		switch req.Execute {
		case "guest-sync-delimited":
			answer = fmt.Sprintf("\xff{\"return\": %d}", req.Arguments.ID)
		case "guest-exec":
			s.note(req.Arguments.Path)
		case "guest-fsfreeze-freeze", "guest-fsfreeze-thaw":
			s.note(strings.TrimPrefix(req.Execute, "guest-fsfreeze-"))
		}
		fmt.Fprintln(conn, answer)
	}
}

func newGuest(t *testing.T) (*Hooks, *script) {
	s := &script{}
	h := New(Config{
		Spec:  &api.GuestHooks{Before: []string{"before"}, Freeze: true, After: []string{"after"}, TimeoutMs: 5000},
		Agent: s.dial, Log: hclog.NewNullLogger(),
		Journal: func(quiesced bool) error {
			s.note(fmt.Sprint("journal ", quiesced))
			return nil
		},
	}, false)
	t.Cleanup(h.Close)
	return h, s
}

// quiescedGuest returns hooks whose Before has succeeded.
func quiescedGuest(t *testing.T) (*Hooks, *script) {
	h, s := newGuest(t)
	if err := h.Before(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.expect(t, "journal true", "before", "freeze")
	return h, s
}

func TestHooks_EndIfTheCutNeverComes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := quiescedGuest(t)
		time.Sleep(maxQuiesced)
		s.expect(t, "thaw", "after", "journal false")
		h.After()
		s.expect(t)
		if h.Expired() == nil {
			t.Error("a late cut counts as one of a quiesced guest")
		}
	})
}

func TestHooks_AreUndoneOnceTheGuestAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := quiescedGuest(t)
		s.setSilent(true)
		if err := h.Await(t.Context()); !strings.Contains(fmt.Sprint(err), "thaw file systems: the guest agent does not answer") {
			t.Errorf("Await: %v", err)
		}
		if err := h.Before(t.Context()); !strings.Contains(fmt.Sprint(err), "previous hooks") {
			t.Errorf("Before, while the guest is still frozen: %v", err)
		}
		time.Sleep(2 * maxQuiesced)
		s.expect(t)
		s.setSilent(false)
		time.Sleep(maxQuiesced)
		s.expect(t, "thaw", "after", "journal false")
		if h.Problem() != nil || h.Expired() != nil {
			t.Errorf("problem: %v, expired: %v; want neither", h.Problem(), h.Expired())
		}
	})
}

func TestClose_LeavesTheRestToTheNextAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := quiescedGuest(t)
		s.setSilent(true)
		h.After()
		h.Close()
		s.setSilent(false)
		s.expect(t)
		next := New(h.cfg, true)
		defer next.Close()
		next.After()
		s.expect(t, "thaw", "after", "journal false")
	})
}

func TestAfter_DoesNotOvertakeBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := newGuest(t)
		s.setSlow(true)
		if err := h.Before(t.Context()); !strings.Contains(fmt.Sprint(err), "hook before: not done within 5s") {
			t.Errorf("Before: %v", err)
		}
		if err := h.Await(t.Context()); !strings.Contains(fmt.Sprint(err), "previous hook") {
			t.Errorf("Await: %v", err)
		}
		s.expect(t, "journal true", "before", "thaw")
		s.setSlow(false)
		time.Sleep(2 * retryPause)
		s.expect(t, "thaw", "after", "journal false")
	})
}
