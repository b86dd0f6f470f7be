package operation

import (
	"sync"
	"time"

	"fermata/protocol/api"
)

// lostWork collects the estimates of the work that the guests have lost to a checkpoint.
//
// Concurrency: safe for use by several goroutines.
type lostWork struct {
	mu      sync.Mutex
	longest time.Duration // guarded by mu
	unknown bool          // a node has made no estimate; guarded by mu
}

func (l *lostWork) add(image *api.NodeImage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range image.GetReports() {
		l.longest = max(l.longest, time.Duration(r.GetLostUs())*time.Microsecond)
		l.unknown = l.unknown || r.GetLostUs() == 0 && r.GetPauseUs() > 0
	}
}

// most returns the loss of the guest that has lost most, because the others of a parallel job wait for it. It
// returns 0 if that is unknown.
func (l *lostWork) most() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unknown {
		return 0
	}
	return l.longest
}
