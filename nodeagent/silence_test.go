package nodeagent

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/machinetest"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/port"
	"fermata/protocol/api"
	"fermata/protocol/outside"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
)

// echoType is the EtherType of the frames that guests answer.
const echoType = 0x88B6

func echoMAC(i int) net.HardwareAddr { return net.HardwareAddr{0x52, 0x54, 0, 1, 0, byte(i)} }

// answering gives guest i of a rig a NIC and a program that answers every frame while the guest
// runs. A deaf guest has no driver and never consumes a frame.
func (b *rig) answering(i int, deaf bool) {
	b.t.Helper()
	near, far, err := port.NewPair()
	if err != nil {
		b.t.Fatal(err)
	}
	inside, err := insideOf(far)
	if err != nil {
		b.t.Fatal(err)
	}
	m := b.machines[i]
	g, err := b.agent.host.Find("c", m.Name())
	if err != nil {
		b.t.Fatal(err)
	}
	spec := &api.NICSpec{Name: "nic0", Network: "net", Mac: echoMAC(i).String()}
	if err := b.agent.wire.JoinCard(g, spec, near, far); err != nil {
		b.t.Fatal(err)
	}
	g.NICs = append(g.NICs, spec)
	if err := b.agent.wire.Ungate(g); err != nil {
		b.t.Fatal(err)
	}
	state := sync.NewCond(new(sync.Mutex))
	running := true // guarded by state.L
	set := func(to bool) func(context.Context) error {
		return func(context.Context) error {
			state.L.Lock()
			defer state.L.Unlock()
			running = to
			state.Broadcast()
			return nil
		}
	}
	m.onStop, m.onContinue = set(false), set(true)
	var work sync.WaitGroup
	if !deaf {
		work.Go(func() {
			buf := make([]byte, 2048)
			for {
				n, err := inside.Read(buf)
				if err != nil {
					return
				}
				state.L.Lock()
				for !running {
					state.Wait()
				}
				answer := bytes.Clone(buf[:n])
				copy(answer[:6], buf[6:12])
				copy(answer[6:12], echoMAC(i))
				if binary.BigEndian.Uint16(answer[12:]) == echoType {
					_, _ = inside.Write(answer)
					if b.chatty { // broadcasts a frame as well
						copy(answer, []byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
						binary.BigEndian.PutUint16(answer[12:], echoType+1)
						_, _ = inside.Write(answer)
					}
				}
				state.L.Unlock()
			}
		})
	}
	b.t.Cleanup(func() {
		_ = inside.Close()
		_ = set(true)(nil)
		_ = b.agent.wire.Plane.Leave("c", m.Name())
		work.Wait()
	})
}

// insideOf returns QEMU's end of a NIC's socket pair.
func insideOf(far *os.File) (*os.File, error) {
	if err := descriptor.With(far, func(fd int) error { return unix.SetNonblock(fd, true) }); err != nil {
		return nil, err
	}
	return descriptor.CopyFile(far)
}

// observer is a machine outside the cluster, behind an uplink. It constantly sends requests to
// every guest and records when each answers, by its own clock.
type observer struct {
	out  chan []byte
	gone chan struct{}
	once sync.Once
	work sync.WaitGroup

	mu      sync.Mutex
	last    []time.Time     // guarded by mu; time of the newest answer, by guest
	longest []time.Duration // guarded by mu; longest time between two answers, by guest
}

func (b *rig) observe(guests int) *observer {
	b.t.Helper()
	o := &observer{out: make(chan []byte), gone: make(chan struct{}), last: make([]time.Time, guests), longest: make([]time.Duration, guests)}
	err := b.agent.wire.Plane.AttachUplink(fabric.UplinkConfig{Cluster: "c", Network: "net", Outside: outside.Allow, Device: o})
	if err != nil {
		b.t.Fatal(err)
	}
	o.work.Go(func() {
		tick := time.NewTicker(500 * time.Microsecond)
		defer tick.Stop()
		for {
			select {
			case <-o.gone:
				return
			case <-tick.C:
			}
			for i := range guests {
				frame := make([]byte, 60)
				copy(frame, echoMAC(i))
				copy(frame[6:], []byte{2, 0, 0, 0, 0, 1})
				binary.BigEndian.PutUint16(frame[12:], echoType)
				select {
				case o.out <- frame:
				case <-o.gone:
					return
				}
			}
		}
	})
	b.t.Cleanup(func() {
		_ = o.Close()
		o.work.Wait()
	})
	return o
}

// Read implements io.Reader as a TAP device does.
func (o *observer) Read(p []byte) (int, error) {
	select {
	case f := <-o.out:
		return copy(p, f), nil
	case <-o.gone:
		return 0, io.EOF
	}
}

// Write implements io.Writer as a TAP device does.
func (o *observer) Write(p []byte) (int, error) {
	if binary.BigEndian.Uint16(p[12:]) != echoType {
		return len(p), nil
	}
	now, i := time.Now(), int(p[11])
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.last[i].IsZero() {
		o.longest[i] = max(o.longest[i], now.Sub(o.last[i]))
	}
	o.last[i] = now
	return len(p), nil
}

// Close implements io.Closer.
func (o *observer) Close() error {
	o.once.Do(func() { close(o.gone) })
	return nil
}

// heard reports whether every guest except number deaf has answered since the given time.
func (o *observer) heard(since time.Time, deaf int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, t := range o.last {
		if i != deaf && !t.After(since) {
			return false
		}
	}
	return true
}

// silences returns the longest silence of each guest since silences was called last.
func (o *observer) silences() []time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := o.longest
	o.longest = make([]time.Duration, len(all))
	return all
}

// cutObserved runs a round while the observer listens. By guest, it returns the silence that the
// observer measured and the agent's report.
func (b *rig) cutObserved(o *observer, epoch uint64, cut api.Cut, deaf int) ([]time.Duration, []*api.GuestReport) {
	b.t.Helper()
	b.await("guests to answer", func() bool { return o.heard(time.Time{}, deaf) })
	o.silences()
	_, err := b.agent.PrepareRound(b.t.Context(), &api.PrepareRoundRequest{
		Round: b.round(epoch), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds()), SkewBudgetMs: 1000, Cut: cut,
	})
	if err != nil {
		b.t.Fatalf("prepare: %v", err)
	}
	_, err = b.agent.CutRound(b.t.Context(), &api.CutRoundRequest{Round: b.round(epoch)})
	if err != nil {
		b.t.Fatalf("cut: %v", err)
	}
	done := time.Now()
	b.await("guests to answer again", func() bool { return o.heard(done, deaf) })
	seen := o.silences()
	image, err := b.persist(epoch)
	if err != nil {
		b.t.Fatalf("persist: %v", err)
	}
	b.finish(epoch, false)
	for i, r := range image.Reports {
		b.t.Logf("%s: silent for %v, reported %v (early %d gate %d drain %d wait %d pause %d µs)", r.Name, seen[i],
			time.Duration(r.SilentUs)*time.Microsecond, r.EarlyUs, r.GateUs, r.DrainUs, r.WaitUs, r.PauseUs)
	}
	return seen, image.Reports
}

const (
	slowSave = 150 * time.Millisecond
	// tolerance is how much longer a silence may be because the machine is busy.
	tolerance = 40 * time.Millisecond
	// slowDrain is the time after which a guest that still drains lets others be cut, and waits for them.
	slowDrain = 50 * time.Millisecond
	// answerTime is how long a guest that is not held up may need for an answer.
	answerTime = 5 * time.Second
)

// saveSlowly makes saving a guest's devices take as long as it does with a disk. In a coloured cut, it also lasts
// until all other guests have answered the observer. The result is set if one of them waits for this one instead.
func (b *rig) saveSlowly(o *observer, cut api.Cut) (heldUp *atomic.Bool) {
	heldUp = new(atomic.Bool)
	for i, m := range b.machines {
		m.onSave = func(ctx context.Context) error {
			time.Sleep(slowSave) // simulates the work of a disk, does not wait for anything
			since := time.Now()
			return wait.Until(ctx, time.Millisecond, func() (bool, error) {
				late := time.Since(since) > answerTime
				if cut != api.Cut_CUT_COLOURED || o.heard(since, i) {
					return true, nil
				}
				heldUp.CompareAndSwap(false, late)
				return late, nil
			})
		}
	}
	return heldUp
}

// wantSilencesReported compares the agent's reports with what an observer measures, and returns the greatest EarlyUs.
func (b *rig) wantSilencesReported(cut api.Cut) (early uint64) {
	b.t.Helper()
	const rounds = 3
	o := b.observe(len(b.machines))
	heldUp := b.saveSlowly(o, cut)
	var short, understated, overlong int
	for attempt := range uint64(machinetest.Attempts) {
		short, understated, overlong = 0, 0, 0
		for round := range uint64(rounds) {
			seen, reports := b.cutObserved(o, 2+attempt*rounds+round, cut, -1)
			drainedSlowly := func(r *api.GuestReport) bool { return int64(r.DrainUs) >= slowDrain.Microseconds() }
			if heldUp.Swap(false) && !slices.ContainsFunc(reports, drainedSlowly) {
				b.t.Fatal("a guest was silent during another's cut, although all had drained in time")
			}
			for i, r := range reports {
				early = max(early, r.EarlyUs)
				reported := time.Duration(r.SilentUs) * time.Microsecond
				if min(seen[i], reported) < slowSave {
					short++
				}
				if reported+tolerance < seen[i] {
					understated++
				}
				if cut == api.Cut_CUT_COLOURED && seen[i] > slowSave+slowSave/2+tolerance {
					overlong++
				}
			}
		}
		// If the machine is busy for a moment, that prolongs one silence, not all.
		if short == 0 && max(understated, overlong) <= rounds {
			return early
		}
	}
	b.t.Errorf("of %d silences, %d were shorter than the pause, %d longer than reported, and %d include another's cut",
		rounds*len(b.machines), short, understated, overlong)
	return early
}

// TestSilence_IsReportedAndNobodyWaitsGated cuts three guests one after the other. Each must be
// silent only during its own cut, and the agent must not report less than an observer outside
// measures.
func TestSilence_IsReportedAndNobodyWaitsGated(t *testing.T) {
	const guests = 3
	for _, cut := range []api.Cut{api.Cut_CUT_COLOURED, api.Cut_CUT_BARRIER} {
		t.Run(cut.String(), func(t *testing.T) {
			b := newRig(t, guests)
			b.agent.rounds.AtOnce = 1
			for i := range guests {
				b.answering(i, false)
			}
			b.wantSilencesReported(cut)
		})
	}
}

// TestSilence_EarlyFramesHoldUpNobodyOutside lets guests send to each other. A frame that a guest
// sends after its cut waits at a guest that is not cut yet. Frames from outside must not wait
// behind it.
func TestSilence_EarlyFramesHoldUpNobodyOutside(t *testing.T) {
	const guests = 3
	b := newRig(t, guests)
	b.agent.rounds.AtOnce = 1
	b.chatty = true
	for i := range guests {
		b.answering(i, false)
	}
	if b.wantSilencesReported(api.Cut_CUT_COLOURED) == 0 {
		t.Error("no early frame had to wait, so the test has not shown anything")
	}
}

// TestSilence_DeafGuestHoldsNobodyUp has a guest that consumes no frames, so that draining it takes
// long. The other guests must be cut meanwhile.
func TestSilence_DeafGuestHoldsNobodyUp(t *testing.T) {
	const guests, deaf = 3, 0
	b := newRig(t, guests)
	b.agent.rounds.AtOnce = 1
	for i := range guests {
		b.answering(i, i == deaf)
	}
	var cutFirst atomic.Int32 // number of guests that were cut while the deaf one was drained
	for i, m := range b.machines {
		m.onSave = func(context.Context) error {
			if i != deaf {
				cutFirst.Add(1)
			} else if n := cutFirst.Load(); n != guests-1 {
				return fmt.Errorf("%d guests were cut before the deaf one, want all others", n)
			}
			return nil
		}
	}
	o := b.observe(guests)
	epoch, budget := uint64(1), b.agent.cfg.DrainBudget
	machinetest.Promptly(t, budget/2, "the silence of the other guests", func() time.Duration {
		epoch++
		cutFirst.Store(0)
		seen, reports := b.cutObserved(o, epoch, api.Cut_CUT_COLOURED, deaf)
		if r := reports[deaf]; r.UndrainedNics != 1 || time.Duration(r.SilentUs)*time.Microsecond < budget {
			t.Errorf("report of the deaf guest: %v, want one NIC undrained after %v", r, budget)
		}
		return max(seen[1], seen[2])
	})
}

var _ io.ReadWriteCloser = (*observer)(nil)
