// Package repowatch notices when a daemon loses its repository: the file system is no longer mounted, fails or hangs.
// Coordinators and agents derive their readiness, their reports and their metrics from what it sees.
package repowatch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
)

// patience is how long a file system may take to answer. A parallel one needs seconds under the load of checkpoints.
const patience = 15 * time.Second

// Sight is the result of one look.
type Sight struct {
	Problem               string    // why the repository cannot be used; the other fields are set if this is empty
	Created               time.Time // of the repository
	FreeBytes, TotalBytes uint64    // of its file system, or of a quota; see WatchRoom
	FreeFiles, TotalFiles uint64    // of a quota; 0 without one

	Changed bool // Problem is not that of the look before, or, at first, not empty
}

// Watch looks again and again, with a pause in between, until ctx ends. record is the file that makes a directory a
// repository.
func Watch(ctx context.Context, record string, pause time.Duration, report func(Sight)) {
	watch(ctx, filepath.Dir(record), pause, func() Sight { return look(record) }, report)
}

// watch begins no look while another one hangs, because each would keep a thread.
func watch(ctx context.Context, dir string, pause time.Duration, look func() Sight, tell func(Sight)) {
	problem := ""
	report := func(s Sight) {
		s.Changed, problem = s.Problem != problem, s.Problem
		tell(s)
	}
	for rest := time.Duration(0); wait.For(ctx, rest) == nil; rest = pause {
		answer := make(chan Sight, 1)
		go func() { answer <- look() }() // its system calls cannot be cancelled, so nobody waits for its end
		late := time.NewTimer(patience)
		for waits := true; waits; {
			select {
			case s := <-answer:
				report(s)
				waits = false
			case <-late.C:
				report(Sight{Problem: fmt.Sprintf("the file system of %s has not answered for %s", dir, patience)})
			case <-ctx.Done():
				waits = false
			}
		}
		late.Stop()
	}
}

// look needs both calls. A client may answer stat(2) from its cache while the server is gone. And if the file system
// is not mounted, statfs(2) describes the one below it.
func look(record string) Sight {
	dir := filepath.Dir(record)
	info, err := os.Stat(record)
	if errors.Is(err, fs.ErrNotExist) {
		return Sight{Problem: Missing(dir)}
	} else if err != nil {
		return Sight{Problem: err.Error()}
	}
	var st unix.Statfs_t
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Statfs(dir, &st)
	}
	if err != nil {
		return Sight{Problem: fmt.Sprintf("statfs %s: %v", dir, err)}
	}
	block := uint64(st.Frsize)
	return Sight{Created: info.ModTime(), FreeBytes: st.Bavail * block, TotalBytes: st.Blocks * block}
}

// packsName is a directory that is made with a repository, and that an empty mount point lacks.
const packsName = "packs"

// Missing is the problem of a directory that lacks the repository which it should have.
func Missing(dir string) string {
	if _, err := os.Lstat(filepath.Join(dir, packsName)); err == nil {
		return fmt.Sprintf("the repository in %s has lost its record, as in a purge; run fermata repo repair", dir)
	}
	return fmt.Sprintf("there is no repository in %s; is its file system mounted?", dir)
}
