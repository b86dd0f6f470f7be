package witness

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/testimony"
)

const (
	// library is what the SDKs give their messages to, if it exists.
	library = "/usr/lib/libvoidstar.so"
	// outputTime is how long a failure waits for the command's output, which a child may keep open.
	outputTime = 500 * time.Millisecond
)

// survey returns the test commands of the container, and what is wrong with its harness.
func survey() (commands []testimony.Command, problems []string) {
	names, _ := fs.Glob(os.DirFS(testimony.Templates), "*/*") // the pattern is valid
	for _, name := range names {
		switch c, path := testimony.Command(name), filepath.Join(testimony.Templates, name); {
		case c.Misnamed() && process.IsProgram(path):
			problems = append(problems, path+" would never run; give it an exact prefix, such as eventually_ or helper_")
		case c.Role() == "":
		case process.IsProgram(path):
			commands = append(commands, c)
		default:
			problems = append(problems, path+" is no executable file")
		}
	}
	if _, err := os.Stat(library); err == nil {
		problems = append(problems, "the SDKs would give their assertions to "+library+
			"; remove it, or move it to another directory of libraries")
	}
	return commands, problems
}

// run is a test command at work. It is the init's child, so it needs no login, and goes on from a checkpoint.
type run struct {
	*process.Process
	command testimony.Command
	group   *group
	killed  atomic.Bool
	tail    atomic.Pointer[string] // of its output
}

// Write takes the command's output.
func (r *run) Write(p []byte) (int, error) {
	all := *r.tail.Load() + string(p)
	r.tail.Store(new(all[max(0, len(all)-testimony.MaxDetail):]))
	_, _ = os.Stdout.Write(p) // there is no other place to report to
	return len(p), nil
}

func (r *run) kill() {
	select {
	case <-r.Done(): // its status counts
	default:
		r.killed.Store(true)
		_ = r.Signal(unix.SIGKILL) // it may just have ended
	}
}

func (w *Witness) start(c testimony.Command) {
	r, down := &run{command: c}, false
	if w.change(func() { r.group, down = w.groupOf(c.Drives()), w.down }); down {
		return
	}
	r.tail.Store(new(""))
	ours, theirs, err := os.Pipe()
	if err == nil {
		_ = theirs.Chown(int(w.As.UID), -1) // only /dev/stdout needs it
		r.Process, err = w.Table.Start(process.Command{
			Args: []string{filepath.Join(testimony.Templates, string(c))}, As: w.As, Files: [3]*os.File{nil, theirs, theirs},
			Cgroup: r.group.dir,
		})
		_ = theirs.Close() // the command has its copy
	}
	if err != nil {
		_ = ours.Close() // nothing was written
		w.note(testimony.Record{Kind: testimony.Doubt, Name: string(c), Reason: err.Error()})
		w.change(func() { w.count(c, testimony.Tally{Ended: 1}) })
		return
	}
	w.change(func() {
		w.running[r] = true
		if w.count(c, testimony.Tally{Running: 1}); r.group.killed {
			r.killed.Store(true)
			w.kill(r.group)
		}
	})
	go w.follow(r, ours)
}

// count adds to the tally of a command. The caller holds the lock.
func (w *Witness) count(c testimony.Command, more testimony.Tally) { w.runs[c] = w.runs[c].Plus(more) }

func (w *Witness) follow(r *run, output *os.File) {
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(r, output) // neither fails
		_ = output.Close()
	}()
	e, end := r.Wait(), testimony.Tally{Running: -1, Ended: 1}
	// A shell may see the end of its child before its own.
	killed := e.Status != 0 && r.killed.Load()
	if e.Status != 0 && !killed {
		select {
		case <-copied:
		case <-time.After(outputTime):
		}
		w.note(testimony.Record{Kind: kindOf(e), Name: string(r.command), Reason: "it " + e.String(), Detail: *r.tail.Load()})
	}
	if killed || kindOf(e) == testimony.Signalled {
		end.Ended, end.Killed = 0, 1
	}
	w.change(func() {
		delete(w.running, r)
		w.count(r.command, end)
	})
}

// kindOf judges a status other than 0.
func kindOf(e process.Ending) testimony.Kind {
	switch {
	case e.LackedMemory || e.Status == process.NotExecutable || e.Status == process.NotFound:
		return testimony.Doubt
	case e.Status == 128+int(unix.SIGKILL) || e.Status == 128+int(unix.SIGTERM):
		return testimony.Signalled
	}
	return testimony.Failed
}

// Suspend kills the test commands, as the end of a container does, and starts none until Resume.
func (w *Witness) Suspend() {
	if w != nil {
		w.change(func() {
			w.down = true
			for _, g := range w.groups {
				w.kill(g)
			}
		})
	}
}

// Resume says that the container's program has been started.
func (w *Witness) Resume() {
	if w != nil {
		w.change(func() { w.down = false })
	}
}
