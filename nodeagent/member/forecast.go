package member

import "time"

const (
	// smallBytes is a size that is not rehearsed: the samples would mostly measure fixed costs.
	smallBytes = 4 << 20

	// slowestMemory and slowestDisk are speeds in bytes per second that every node reaches when it copies. Work
	// that fits the pause budget at these speeds is not rehearsed.
	slowestMemory = 512 << 20
	slowestDisk   = 16 << 20
)

// pausedWork is a volume that is copied or stored while its guest is paused.
type pausedWork struct {
	guest  *guestCut
	bytes  int64
	onDisk bool
	stored bool // there is no room for it in the agent's memory; set by forecast.add
	// measure estimates how long the work takes if it has the node to itself.
	measure func(stored bool) (time.Duration, error)
}

// pauseEstimate is what a pause is expected to take.
type pauseEstimate struct {
	time        time.Duration
	bytes       int64
	storedBytes int64 // the part for which there is no room in the agent's memory
}

func (p pauseEstimate) with(w pausedWork, took time.Duration) pauseEstimate {
	p.time, p.bytes = p.time+took, p.bytes+w.bytes
	if w.stored {
		p.storedBytes += w.bytes
	}
	return p
}

// forecast predicts the pauses of a node's guests.
type forecast struct {
	budget time.Duration // of each pause
	free   int64         // room for further copies, in bytes
	copies int64         // room that the copies so far take, in bytes
	waves  int64         // how many groups of guests are paused one after the other

	atWorst    time.Duration // time for all copies at the slowest speeds
	unmeasured []pausedWork
	own        map[*guestCut]pauseEstimate // of the measured work of each guest
	total      pauseEstimate               // of all measured work
}

// newForecast returns a forecast for a number of guests, of which atOnce are paused at the same time.
func newForecast(budget time.Duration, free int64, guests, atOnce int) *forecast {
	waves := max(guests-1, 0)/max(atOnce, 1) + 1
	return &forecast{budget: budget, free: free, waves: int64(waves), own: map[*guestCut]pauseEstimate{}}
}

// add adds work. If a pause would now exceed the budget, it returns the guest and the pause. On error it returns the
// guest whose work could not be measured.
func (f *forecast) add(w pausedWork) (*guestCut, pauseEstimate, error) {
	if w.stored = w.bytes > f.free; !w.stored {
		f.free, f.copies = f.free-w.bytes, f.copies+w.bytes
	}
	if w.bytes <= smallBytes {
		return nil, pauseEstimate{}, nil
	}
	speed := float64(slowestMemory)
	if w.onDisk {
		speed = slowestDisk
	}
	f.atWorst += time.Duration(float64(w.bytes) / speed * float64(time.Second))
	if f.unmeasured = append(f.unmeasured, w); !w.stored && f.total.bytes == 0 && f.atWorst <= f.budget {
		return nil, pauseEstimate{}, nil
	}
	for ; len(f.unmeasured) > 0; f.unmeasured = f.unmeasured[1:] {
		next := f.unmeasured[0]
		if pause, err := f.measure(next); err != nil || pause.time > f.budget {
			return next.guest, pause, err
		}
	}
	return nil, pauseEstimate{}, nil
}

// measure measures work, and returns the longest pause that it leads to.
func (f *forecast) measure(w pausedWork) (pauseEstimate, error) {
	took, err := w.measure(w.stored)
	if pause := f.longest(w, took).time; err == nil && pause > f.budget && pause < 2*f.budget {
		// A hiccup must not cost a checkpoint. Besides, the first samples are in the repository by now.
		var again time.Duration
		again, err = w.measure(w.stored)
		took = min(took, again)
	}
	pause := f.longest(w, took)
	f.own[w.guest], f.total = f.own[w.guest].with(w, took), f.total.with(w, took)
	return pause, err
}

// longest returns the longest pause if w is added. Guests that are paused at the same time share the processors and
// the storage, so some wave of them needs at least its share of the time for all work.
func (f *forecast) longest(w pausedWork, took time.Duration) pauseEstimate {
	own, all := f.own[w.guest].with(w, took), f.total.with(w, took)
	wave := pauseEstimate{all.time / time.Duration(f.waves), all.bytes / f.waves, all.storedBytes / f.waves}
	if wave.time > own.time {
		return wave
	}
	return own
}
