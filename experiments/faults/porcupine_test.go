package main

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"fermata/protocol/api"
)

// model is a register. An input is "read" or "write VALUE", and states and outputs are values.
var model = porcupine.Model{
	Init: func() any { return "0" },
	Step: func(state, input, output any) (bool, any) {
		if value, writes := strings.CutPrefix(input.(string), "write "); writes {
			return true, value
		}
		return output == state, state
	},
}

// history records operations by the host's clock, which no fault touches.
type history struct {
	begun      time.Time
	mu         sync.Mutex
	operations []porcupine.Operation // guarded by mu
	reads      int                   // that have succeeded; guarded by mu
}

func (h *history) do(s session, command string) {
	call := time.Since(h.begun)
	answer, err := s.ask(command)
	op := porcupine.Operation{Input: command, Output: answer, Call: int64(call), Return: int64(time.Since(h.begun))}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case command == "read" && err != nil:
		return
	case command == "read":
		h.reads++
	case err != nil:
		op.Return = math.MaxInt64 // it may take effect at any later time
	}
	h.operations = append(h.operations, op)
}

// trial rolls back to a checkpoint, injects a fault, and returns the operations of a load.
func (r *rig) trial(t *testing.T, checkpoint string, f *api.Fault, load func(*history)) []porcupine.Operation {
	_, err := r.Rollback(t.Context(), checkpoint)
	must(t, err)
	_, err = r.Inject(t.Context(), cluster, f)
	must(t, err)
	h := &history{begun: time.Now()}
	load(h)
	cleared, err := r.Clear(t.Context(), cluster)
	must(t, err)
	if len(cleared) != 1 || cleared[0].GetHits() == 0 || h.reads == 0 {
		t.Fatalf("the trial proves nothing: faults %v, %d reads", cleared, h.reads)
	}
	return h.operations
}

// writeThenRead reads through a member that the write has passed by.
func (r *rig) writeThenRead(t *testing.T) func(*history) {
	return func(h *history) {
		h.do(r.connect(t, "g1"), "write 1")
		h.do(r.connect(t, "g3"), "read")
	}
}

// crowd has one writer, and a reader at each member, all at once.
func (r *rig) crowd(t *testing.T) func(*history) {
	return func(h *history) {
		const each = 10
		var clients sync.WaitGroup
		defer clients.Wait()
		writer := r.connect(t, "g1")
		for _, reader := range []session{r.connect(t, "g1"), r.connect(t, "g2"), r.connect(t, "g3")} {
			clients.Go(func() {
				for range each {
					h.do(reader, "read")
				}
			})
		}
		for i := range each {
			h.do(writer, fmt.Sprint("write ", i+1))
		}
	}
}

func brokenDisk() *api.Fault {
	return &api.Fault{Kind: "disk-error", Guests: []string{"g1"}, Disk: "data", ForMs: wholeTestMS}
}

func (r *rig) isLinearizable(t *testing.T) {
	jitter := &api.Fault{Kind: "delay", Port: memberPort, DelayUs: 1000, JitterUs: 20_000, ForMs: wholeTestMS}
	for _, operations := range [][]porcupine.Operation{
		r.trial(t, r.repaired, jitter, r.crowd(t)),
		r.trial(t, r.repaired, brokenDisk(), r.writeThenRead(t)),
	} {
		if !porcupine.CheckOperations(model, operations) {
			t.Errorf("not linearizable: %+v", operations)
		}
	}
}

func (r *rig) isNotLinearizable(t *testing.T) {
	operations := r.trial(t, r.planted, brokenDisk(), r.writeThenRead(t))
	if porcupine.CheckOperations(model, operations) {
		t.Errorf("the lost write does not show: %+v", operations)
	}
}
