package batch

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// Slurm ends a job some time after it has agreed to requeue it, and signals its processes one after the other. If a
// command left before the shell of its script, the script would go on, and could take the command for done, as
// "mv result result.1" does. So an unfinished command lingers.

const (
	// terminationBudget is how long a job that has requeued itself waits for its SIGTERM.
	terminationBudget = time.Minute
	// shellLag is how much later the shell may get its own. A shell that traps the signal waits for the command, so
	// this is taken from its KillWait.
	shellLag = 2 * time.Second
)

// linger keeps the rest of a script from running while its job is being ended.
type linger struct {
	terminated chan os.Signal
	requeued   bool // the job has asked for its end
}

// watch must be called before a signal may come.
func (l *linger) watch() {
	l.terminated = make(chan os.Signal, 1)
	signal.Notify(l.terminated, syscall.SIGTERM)
}

// wait returns at once unless the job is being ended.
func (l *linger) wait() {
	if !l.requeued && len(l.terminated) == 0 {
		return
	}
	select {
	case <-l.terminated:
		time.Sleep(shellLag)
	case <-time.After(terminationBudget):
	}
}
