// Package ram keeps the account of a node's memory. Each user counts once, at the size that it may reach:
//
//	guests, and the files that branches share   memory_mib
//	copies, frames and the index                agent_mib
//	a tier on a tmpfs                           tier.size_mib
//
// Node divides the memory when an agent starts, and Account follows its use.
package ram

import (
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Account knows how much memory is promised to guests. Their files are sparse, so the free space of a tmpfs does not
// tell, and a guest that finds no room for a page dies of SIGBUS.
//
// Concurrency: safe for use by several goroutines.
type Account struct {
	limit    int64        // immutable
	dirs     Dirs         // immutable
	tierUsed func() int64 // immutable

	guests   atomic.Int64
	shared   atomic.Int64 // as CountShared has last found it; changed under counting
	counting sync.Mutex
}

// NewAccount returns an account with limit bytes for guests. tierUsed returns the bytes in the tier, if there is one.
func NewAccount(limit int64, dirs Dirs, tierUsed func() int64) *Account {
	return &Account{limit: limit, dirs: dirs, tierUsed: tierUsed}
}

// AddGuest counts the memory of a guest, or gives it back if bytes is negative.
func (a *Account) AddGuest(bytes int64) { a.guests.Add(bytes) }

const sharedPrefix = "base-"

// SharedName returns the name of the file that branches share for one block of an image. Each has a hard link to it in
// its memory directory. The file counts for as long as it has a link, whichever agent has made it.
func SharedName(block int, image fmt.Stringer) string {
	return fmt.Sprintf("%s%d-%s", sharedPrefix, block, image)
}

// IsShared reports whether a name is a result of SharedName.
func IsShared(name string) bool {
	return strings.HasPrefix(name, sharedPrefix) && !strings.Contains(name, ".")
}

// Free returns how much memory is left for further guests and shared files. It may be negative.
func (a *Account) Free() int64 {
	limit := a.limit
	if size := a.dirs.commonBytes(); size > 0 {
		if used := a.tierUsed(); used > 0 {
			limit = min(limit, size-used)
		}
	}
	a.CountShared()
	return limit - a.guests.Load() - a.shared.Load()
}

// CountShared looks for shared files. Call it after creating one, so that the tier leaves room for it at once.
func (a *Account) CountShared() {
	a.counting.Lock()
	defer a.counting.Unlock()
	// In full, because a branch that touches a hole fills it, and one that writes a page has it a second time.
	shared, err := sumFiles(a.dirs.Memory, func(name string, st *unix.Stat_t) int64 {
		if IsShared(name) {
			return st.Size
		}
		return 0
	})
	if err != nil {
		shared = max(shared, a.shared.Load())
	}
	a.shared.Store(shared)
}

// TierRoom returns how large the tier may become without taking room that is promised to guests. It takes no lock.
func (a *Account) TierRoom() int64 {
	size := a.dirs.commonBytes()
	if size == 0 {
		return math.MaxInt64
	}
	spare := size / 64 // for small files that nobody counts, and for a write of the tier while a guest is added
	return max(size-spare-a.guests.Load()-a.shared.Load(), 0)
}
