package ordinary

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/api"
)

// TestLong_MemoryOfAUsersAgent measures the memory that the processes of an agent cannot give back, as on a node with
// 128 processors. It takes about 1 minute.
func TestLong_MemoryOfAUsersAgent(t *testing.T) {
	const copies, allowed = 32 << 20, 120 << 20 // programs and a job's leading process take the rest of 200 MiB
	t.Setenv("GOMAXPROCS", "128")
	data := make([]byte, 512<<20)
	for _, device := range []bool{false, true} {
		t.Run(fmt.Sprint("userfaultfd ", device), func(t *testing.T) {
			r := newRig(t, site{User: user, Device: device, CaptureBytes: copies})
			r.guest.MemoryBytes = 2 << 30
			limit := allowed
			if device { // otherwise no copy fits
				limit += copies
			}
			measure := func(what string, work func()) {
				sum, parts := r.peak(work)
				if t.Logf("%s: %d MiB; in KiB: %v", what, sum>>20, parts); sum > limit {
					t.Errorf("%s: more than %d MiB besides copies", what, allowed>>20)
				}
			}
			var image *api.NodeImage
			measure("boot", func() { r.create(r.withGateway(&api.CreateGuestsRequest{})) })
			r.scribble(data)
			measure("checkpoint", func() { image = r.checkpoint() })
			r.end(syscall.SIGKILL)
			r.start()
			measure("restart", func() {
				r.create(r.withGateway(&api.CreateGuestsRequest{
					Images: image.Guests, Packs: image.Packs, Memory: api.MemoryLoading_MEMORY_LOADING_AUTO,
				}))
				r.wantMemory(data)
			})
			measure("next checkpoint", func() { r.checkpoint() })
		})
	}
}

// peak returns the largest sum of anonymous memory during work, in bytes, and its parts by process, in KiB.
func (r *rig) peak(work func()) (most int, parts map[string]int) {
	done := make(chan struct{})
	var looking sync.WaitGroup
	looking.Go(func() {
		for last := false; !last; {
			select {
			case <-done:
				last = true
			case <-time.After(30 * time.Millisecond):
			}
			all, now, sum := r.children(), map[string]int{}, 0
			all[r.agent.Process.Pid] = "fermata agent"
			for pid, args := range all {
				status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have ended
				_, line, _ := strings.Cut(string(status), "RssAnon:")
				words, size := strings.Fields(args), 0
				_, _ = fmt.Sscan(line, &size)
				// A child that is just being started has the agent's arguments and memory.
				if len(words) > 1 && !strings.Contains(args, "qemu-system") && (words[1] != "agent" || len(words) == 2) {
					now[words[1]] = size
					sum += size << 10
				}
			}
			if sum > most {
				most, parts = sum, maps.Clone(now)
			}
		}
	})
	defer looking.Wait()
	defer close(done)
	work()
	return
}
