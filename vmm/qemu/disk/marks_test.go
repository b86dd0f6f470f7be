package disk

import "testing"

// TestLastFlush tells the guest's flushes from QEMU's. The entries 4, 7 and 9 of the log are flushes, as far as the
// marks reach. The first of them is the guest's, and precedes the marks of a case.
func TestLastFlush(t *testing.T) {
	stop := func(own, logged uint64) mark { return mark{Cause: stopped, Flushes: own, Logged: logged} }
	counted := func(marks []mark) []mark {
		for i := range marks {
			marks[i].Flushes++
		}
		return marks
	}
	for name, c := range map[string]struct {
		marks []mark
		want  uint64
		sure  bool
	}{
		"only the stop has flushed":         {[]mark{stop(0, 8)}, 4, true},
		"a checkpoint has flushed, too":     {[]mark{stop(0, 8), {Logged: 8}, stop(0, 10)}, 4, true},
		"another fault has flushed":         {[]mark{{Cause: rewired, Logged: 10}}, 4, true},
		"the guest has flushed last":        {[]mark{stop(1, 8)}, 7, true},
		"it has written after its flush":    {[]mark{stop(1, 10)}, 7, true},
		"its flush had nothing to do":       {[]mark{stop(0, 8), {Flushes: 1, Logged: 8}, stop(1, 10)}, 7, true},
		"its flush has failed":              {[]mark{{Failed: 1, Logged: 8}}, 4, true},
		"it has flushed during a switch":    {[]mark{{Cause: rewired, Flushes: 1, Logged: 10}}, 9, false},
		"somebody has flushed unnoticed":    {[]mark{{Logged: 8}, stop(0, 10)}, 7, false},
		"the guest has flushed after that":  {[]mark{{Logged: 8}, {Flushes: 1, Logged: 10}}, 9, true},
		"each of its writes flushes itself": {[]mark{{Cause: stopped, Logged: 10, Uncached: true}}, 9, true},
		"a write may have flushed itself":   {[]mark{{Forces: true, Writes: 1, Logged: 8}}, 7, true},
		"no write has flushed itself":       {[]mark{stop(0, 8), {Forces: true, Writes: 1, Logged: 8}}, 4, true},
		"such a write may be under way":     {[]mark{{Cause: rewired, Forces: true, Logged: 8}}, 7, false},
		"a flush is counted late":           {[]mark{{Logged: 8}, stop(1, 10)}, 9, false},
		"nothing has followed that flush":   {[]mark{{Logged: 8}, stop(1, 8)}, 7, true},
		"a write has ended at the stop":     {[]mark{{Cause: stopped, Forces: true, Writes: 1, Logged: 8}}, 7, false},
		"a sentry has flushed, too":         {[]mark{{Flushes: 2, Logged: 10, Failing: true}}, 9, false},
	} {
		got, sure := lastFlush(append([]mark{{}, {Flushes: 1, Logged: 5}}, counted(c.marks)...), []uint64{4, 7, 9})
		if got != c.want || sure != c.sure {
			t.Errorf("%s: %d entries survive, sure: %t; want %d and %t", name, got, sure, c.want, c.sure)
		}
	}
	if got, sure := lastFlush([]mark{{}, stop(0, 4)}, []uint64{3}); got != 0 || !sure {
		t.Errorf("%d entries survive, sure: %t, although the guest has never flushed", got, sure)
	}
	if _, sure := lastFlush([]mark{{Logged: 4}, stop(0, 4)}, []uint64{3}); sure {
		t.Error("a flush before the first mark leaves no doubt")
	}
	if _, sure := lastFlush([]mark{{Cause: dropped}, stop(0, 4)}, []uint64{3}); sure {
		t.Error("a lost log leaves no doubt")
	}
}

// TestLastFlush_SparesFlushedWritesBesideFail tries short logs that can arise around a stop while Fail is active.
// Its filter passes a flush of the guest on once or twice, and the stop adds one only if a write has followed.
func TestLastFlush_SparesFlushedWritesBesideFail(t *testing.T) {
	for _, copies := range [][]int{{1}, {2}, {1, 1}, {1, 2}, {2, 1}, {2, 2}, {2, 1, 1}, {1, 2, 1}} {
		for ofTheStop := range 2 {
			var flushes []uint64
			var logged, flushed uint64
			writeAndFlush := func(times int) {
				for range times {
					flushes = append(flushes, logged+1)
					logged += 2
				}
			}
			for _, times := range copies {
				flushed = logged + 1
				writeAndFlush(times)
			}
			writeAndFlush(ofTheStop)
			stop := mark{Cause: stopped, Flushes: uint64(len(copies)), Logged: logged, Failing: true}
			got, sure := lastFlush([]mark{{Failing: true}, stop}, flushes)
			if got < flushed || len(copies) == 1 && !sure {
				t.Errorf("flushes logged %v times, and %d of the stop: %d entries survive, sure: %t; the guest has flushed %d",
					copies, ofTheStop, got, sure, flushed)
			}
		}
	}
}
