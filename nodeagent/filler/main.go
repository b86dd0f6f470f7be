package filler

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/imageio/damage"
	"fermata/nodeagent/internal/helperproc"
	"fermata/nodeagent/lazyfile"
	"fermata/vmm/qmp"
)

const (
	// scanEvery is the interval at which the process looks at its jobs while no agent calls.
	scanEvery = time.Second
	// spareProcessors keep faults from waiting for the background in the Go scheduler; see uffd.FD.Serve.
	spareProcessors = 4
	// maxSettings limits the memory for a call, bytes.
	maxSettings = 64 << 10
)

// server is the state of the process.
//
// Concurrency: owned by the goroutine of Main.
type server struct {
	guestsDir string
	log       hclog.Logger
	library   *library
	pacer     *pacer
	exports   map[string]*export // by the directory of the job

	memoryPacer *pacer
	arrivals    map[string]*arrival // by the directory of the job
	silent      int                 // number of scans since the last call
}

// Main is the main function of the process. It serves the jobs of the guests below guestsDir, and
// returns when there are none. The process must then exit, because reads from a repository that hangs
// may be left. Main ignores the signals that end an agent.
func Main(ctx context.Context, guestsDir string) error {
	log := helperproc.Begin(Verb)
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + spareProcessors)
	// The descriptor is never closed, so the lock lasts as long as any thread of the process.
	path := beside(guestsDir, lockName)
	lock, err := unix.Open(path, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err == nil {
		err = unix.FcntlFlock(uintptr(lock), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	}
	if err != nil {
		return fmt.Errorf("lock %s: %w", path, err)
	}
	l, err := listen(beside(guestsDir, socketName))
	if err != nil {
		return err
	}
	defer l.Close()
	s := &server{
		guestsDir: guestsDir, log: log,
		library: &library{}, pacer: newPacer(), exports: map[string]*export{},
		memoryPacer: newMemoryPacer(), arrivals: map[string]*arrival{},
	}
	for {
		switch reports, err := s.serveOnce(ctx, l); {
		case errors.Is(err, errStateAway): // it may never return; if it does, the agent starts another process
			return err
		case err != nil: // guests depend on this process, so it does not give up
			s.log.Error("cannot look for new jobs", "error", err)
			time.Sleep(scanEvery)
		case len(reports) == 0:
			return os.RemoveAll(beside(guestsDir, socketName))
		}
	}
}

// listen replaces the socket of an earlier process.
func listen(path string) (*net.UnixListener, error) {
	if err := os.RemoveAll(path); err != nil {
		return nil, err
	}
	return qmp.Listen(path)
}

// serveOnce waits for a call, at most scanEvery. Then it scans the jobs, and answers the call.
func (s *server) serveOnce(ctx context.Context, l *net.UnixListener) (map[string]Report, error) {
	if err := l.SetDeadline(time.Now().Add(scanEvery)); err != nil {
		return nil, err
	}
	conn, err := l.Accept()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.noteSilence()
		return s.scan(ctx)
	}
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(callBudget)) // fails only after Close
	var r request
	if json.NewDecoder(io.LimitReader(conn, maxSettings)).Decode(&r) != nil {
		return s.scan(ctx) // the agent has died or hangs
	}
	r.Apply(s.log)
	s.library.configure(r.Settings)
	s.pacer.configure(r.Settings)
	s.memoryPacer.configure(r.Settings)
	s.silent = 0
	reports, err := s.scan(ctx)
	if err == nil {
		_ = json.NewEncoder(conn).Encode(answer{Version: callVersion, Jobs: reports}) // as above
	}
	return reports, err
}

// scan ends the exports whose jobs are gone, begins new ones, and reports on all jobs.
func (s *server) scan(ctx context.Context) (map[string]Report, error) {
	dirs, err := allJobs(s.guestsDir)
	if err != nil {
		return nil, err
	}
	for dir, e := range s.exports {
		if !slices.Contains(dirs, dir) {
			e.end()
			delete(s.exports, dir)
		}
	}
	reports := map[string]Report{}
	s.scanMemory(ctx, slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return !isMemoryJob(dir) }), reports)
	for _, dir := range slices.DeleteFunc(dirs, isMemoryJob) {
		if s.exports[dir] == nil {
			job, err := readJob(dir)
			if err == nil {
				err = s.begin(ctx, dir, job)
			}
			if err != nil {
				reports[dir] = Report{Disk: job.Disk, Writable: job.Writable, Problem: explain(err)}
				continue
			}
		}
		e := s.exports[dir]
		status := e.file.Status()
		reports[dir] = Report{
			Disk: e.job.Disk, Writable: e.job.Writable, Served: true,
			Complete: status.State == lazyfile.Complete, MissingBytes: status.MissingBytes, Problem: explain(status.Problem),
			Dormant: !e.job.Writable && status.Waiting == 0 && errors.Is(status.Problem, damage.ErrCorrupt),
		}
	}
	return reports, nil
}
