package main

import (
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

const ms = time.Millisecond

// fault strikes one member for a span of simulated time.
type fault struct {
	kind        string // partition, hold or disk-error
	member      int
	from, until time.Duration
}

// stale reports whether the load of the sample campaign finds a stale read. Each message takes a millisecond.
func stale(t *testing.T, b bug, f fault) (found bool) {
	synctest.Test(t, func(*testing.T) {
		begun := time.Now()
		strikes := func(kind string, a, b int) bool {
			now := time.Since(begun)
			return f.kind == kind && (f.member == a || f.member == b) && f.from <= now && now < f.until
		}
		var all [members]*member
		var l load
		var inFlight sync.WaitGroup
		for i := range all {
			save := func(uint64) error {
				if strikes("disk-error", i, i) {
					return syscall.EIO
				}
				return nil
			}
			all[i] = newMember(i, 1, save, func(to int, m message) {
				delay := ms
				if strikes("partition", i, to) {
					return
				} else if strikes("hold", i, to) {
					delay += f.until - time.Since(begun)
				}
				inFlight.Go(func() {
					time.Sleep(delay)
					if m, valid := unmarshal(m.marshal()); valid {
						all[to].receive(m)
					}
				})
			})
			all[i].bug, all[i].patience, l.members[i] = b, 30*ms, all[i]
		}
		var out strings.Builder
		l.written, l.known = 1, 1
		l.run(&out, 3, 60*ms)
		inFlight.Wait()
		found = strings.Contains(out.String(), "STALE READ")
	})
	return found
}

// TestBugs_NeedAFaultAtTheRightMoment tries each kind of fault at all moments.
func TestBugs_NeedAFaultAtTheRightMoment(t *testing.T) {
	for b, kind := range map[bug]string{noWriteBack: "partition", overwrite: "hold", ignoreError: "disk-error"} {
		if stale(t, b, fault{}) {
			t.Errorf("%s shows without a fault", b)
		}
		tried, found := 0, 0
		for member := range members {
			for from := 0 * ms; from < 200*ms; from += 17 * ms {
				for length := 20 * ms; length < 300*ms; length += 23 * ms {
					f := fault{kind, member, from, from + length}
					if stale(t, none, f) {
						t.Errorf("the repaired register fails with %+v", f)
					}
					if tried++; stale(t, b, f) {
						found++
					}
				}
			}
		}
		t.Logf("%s shows with %d of %d faults of the kind %s", b, found, tried, kind)
		if found == 0 || found > tried/2 {
			t.Errorf("%s must show with some of them, but not with most", b)
		}
	}
}
