package jobscript

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/results"
	"fermata/cmd/internal/results/guestclock"
	"fermata/cmd/internal/shell/shelltest"
	"fermata/cmd/internal/transcript"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// homes is a cluster whose guests are directories, in which this machine's shell runs the real scripts.
// experiments/slurm does the same with Slurm, QEMU and sshd.
type homes struct {
	machines
	dir  string
	path string // of their programs
	boot string // distinguishes clusters

	mu      sync.Mutex
	calls   int // guarded by mu
	breakAt int // the number of the call whose answer is lost; 0: none
}

func (*homes) Await(context.Context, []Guest) error { return nil }

// machines is a cluster of guests that are no containers, and have no checkpoints.
type machines struct{}

func (machines) LoginAsRoot(context.Context, string) (Shell, error) {
	return nil, errors.ErrUnsupported
}
func (machines) Supersede(context.Context) error { return nil }

func (h *homes) Login(_ context.Context, guest string) (Shell, error) {
	s := home{h, shelltest.Guest{Home: filepath.Join(h.dir, guest), Path: h.path}}
	return s, os.MkdirAll(s.Home, 0o700)
}

type home struct {
	*homes
	shelltest.Guest
}

func (home) Close() error { return nil }

func (s home) Instance() string { return "i" + s.boot }

func (s home) Run(ctx context.Context, line string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
	line = strings.ReplaceAll(line, "/run/cloud-init", s.Home+"/cloud-init")
	status, err := s.Guest.Run(ctx, line, stdin, stdout, stderr)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.calls++; s.calls == s.breakAt && err == nil {
		return 0, fault.New(fault.Unknown, "the test has cut the connection")
	}
	return status, err
}

func (s home) CopyIn(ctx context.Context, from []string, to string, _ access.CopyOptions) (access.Copied, error) {
	var complaints strings.Builder
	line := access.Quote(append(append([]string{"cp", "-rp"}, from...), to)...)
	status, err := s.Run(ctx, line, nil, nil, &complaints)
	if status != 0 {
		err = errors.New(complaints.String())
	}
	return access.Copied{}, err
}

// output can be read while it is written.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

type rig struct {
	Job
	t        *testing.T
	guests   *homes
	out, err output
	notices  output
}

func newRig(t *testing.T, script string) *rig {
	r := &rig{t: t, guests: &homes{dir: t.TempDir()}}
	all := filepath.Dir(r.guests.dir) // has each TempDir of t, so also guests that replace these
	t.Cleanup(func() { shelltest.PowerOff(t, all) })
	r.Job = Job{
		Command: []string{"./solve it=1.sh"}, HostDir: t.TempDir(), WorkDir: "my job",
		Guests: []Guest{{Name: "g1", VCPUs: 2}, {Name: "g2", VCPUs: 1}}, Poll: time.Millisecond,
		Notice:    func(format string, args ...any) { _, _ = fmt.Fprintf(&r.notices, format+"\n", args...) },
		LinkLimit: 1 << 20, BootTime: time.Minute, Aside: "aside",
		Temporary: []string{"/"}, // or each test would search this whole machine
	}
	r.write(r.Command[0], "#!/bin/sh\n"+script)
	var err error
	r.Notes, err = jobstate.Open(t.TempDir(), "7")
	must(t, err)
	t.Cleanup(func() { must(t, r.Notes.Close()) })
	return r
}

// Run runs an attempt with the rig's output.
func (r *rig) Run(ctx context.Context, c Cluster) (int, error) {
	j := r.Job
	open := func(name string, to io.Writer) *transcript.Transcript {
		return transcript.Open(transcript.Config{Notes: j.Notes, Name: name, To: transcript.To(to), Notice: j.Notice})
	}
	j.Stdout, j.Stderr = open("stdout", &r.out), open("stderr", &r.err)
	status, err := j.Run(ctx, c)
	if lost := errors.Join(j.Stdout.Close(), j.Stderr.Close()); lost != nil {
		r.t.Error(lost)
	}
	return status, err
}

// write makes a file that is older than any that the script makes.
func (r *rig) write(name, content string) {
	path, old := r.onHost(name), time.Now().Add(-time.Hour)
	must(r.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(r.t, errors.Join(os.WriteFile(path, []byte(content), 0o600), os.Chtimes(path, old, old)))
}

func (r *rig) wantFile(path, want string) {
	r.t.Helper()
	if got, err := os.ReadFile(r.onHost(path)); string(got) != want {
		r.t.Errorf("%s has %q, %v; want %q", path, got, err, want)
	}
}

func (r *rig) finish(status int, stdout string) {
	r.t.Helper()
	if got, err := r.Run(r.t.Context(), r.guests); got != status || err != nil || r.out.String() != stdout {
		r.t.Errorf("status %d, %v, output %q and %q; want %d and %q", got, err, &r.out, &r.err, status, stdout)
	}
}

func TestRun_StagesInAndOut(t *testing.T) {
	r := newRig(t, `cat "$FERMATA_HOSTFILE" data/a; echo "$FERMATA_NTASKS $X $1"
echo one >&2; echo two >/dev/stderr
echo edited >"$HOST/data/a"
echo B >data/b
mkdir out; echo 42 >'out/the result'; echo dot >.hidden
exit 3`)
	r.write("data/a", "a\n")
	r.write("data/b", "b\n")
	r.Command, r.In = append(r.Command, `$(it's)`), []string{"data/"}
	r.Env = []string{"X=a  b", "HOST=" + r.HostDir}
	must(t, r.Check())
	r.finish(3, "g1\ng1\ng2\na\n3 a  b $(it's)\n")
	if r.err.String() != "one\ntwo\n" {
		t.Errorf("standard error: %q", &r.err)
	}
	for name, want := range map[string]string{
		"out/the result": "42\n", ".hidden": "dot\n", "data/b": "B\n", "data/a": "edited\n", results.Marker: "",
		filepath.Join(r.guests.dir, "g2/my job/data/b"): "b\n",
	} {
		r.wantFile(name, want)
	}
}

func TestRun_CopiesWhatItCanOfTheNamedResults(t *testing.T) {
	r := newRig(t, `mkdir d; echo 1 >'d/a b.dat'; echo 2 >scratch; kill 0`)
	r.Out = []string{"absent", "d/*.dat"}
	status, err := r.Run(t.Context(), r.guests)
	if status != 128+15 || !errors.Is(err, ErrResultsInGuest) || !strings.Contains(err.Error(), "no absent") {
		t.Errorf("status %d, %v", status, err)
	}
	r.wantFile("d/a b.dat", "1\n")
	r.wantFile("scratch", "")
}

func TestRun_StartsOnceWhicheverAnswerIsLost(t *testing.T) {
	const script = `echo run >>runs; echo hello`
	whole := newRig(t, script)
	whole.finish(0, "hello\n")
	for n := 1; n <= whole.guests.calls; n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Parallel()
			r := newRig(t, script)
			r.guests.breakAt = n
			r.finish(0, "hello\n")
			r.wantFile("runs", "run\n")
		})
	}
}

// interrupt runs an attempt until the output ends with some text.
func (r *rig) interrupt(after string) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var attempt sync.WaitGroup
	defer attempt.Wait()
	defer cancel()
	attempt.Go(func() {
		if _, err := r.Run(ctx, r.guests); !errors.Is(err, context.Canceled) {
			r.t.Errorf("the attempt has ended with %v", err)
		}
	})
	waittest.Until(r.t, time.Minute, "output", func() bool { return strings.HasSuffix(r.out.String(), after) })
}

// waitsForGo also ends when the test has.
const waitsForGo = `while [ -d "$HOME" ] && [ ! -e "$HOME/go" ]; do sleep 0.05; done`

func TestRun_GoesOnInTheNextAttempt(t *testing.T) {
	r := newRig(t, `printf 'one\ntw'; `+waitsForGo+`; echo o`)
	r.interrupt("tw")
	r.Requeued = true
	r.write(filepath.Join(r.guests.dir, "g1/go"), "")
	must(t, os.Remove(r.onHost(r.Command[0])))
	r.finish(0, "one\ntwo\n")

	r.write(r.Command[0], `printf 'one\ntwo\n'`)
	r.guests = &homes{dir: t.TempDir()} // booted afresh
	r.finish(0, "one\ntwo\n")
	r.guests, r.Requeued = &homes{dir: t.TempDir()}, false // another job with this key
	r.finish(0, "one\ntwo\none\ntwo\n")
}

// A busy Slurm or file system can hold an attempt up, while its guests already write files.
func TestRun_DatesResultsFromTheRestartOn(t *testing.T) {
	now := time.Now()
	written := now.Add(-time.Minute).Truncate(time.Second)
	r := newRig(t, fmt.Sprintf("echo one; %s; touch -d @%d result", waitsForGo, written.Unix()))
	r.interrupt("one\n")
	r.write(r.ofGuest("g1/"+clockFile), guestclock.Line(now.Add(-10*time.Minute), now.Add(-30*time.Minute)))
	r.write(r.ofGuest("g1/go"), "")
	r.Requeued, r.Resumed = true, now.Add(-2*time.Minute)
	r.finish(0, "one\n")
	info, err := os.Stat(r.onHost("result"))
	must(t, err)
	if off := info.ModTime().Sub(written); off.Abs() > 5*time.Minute {
		t.Errorf("the time of the result is off by %s", off)
	}
}

func TestRun_NoticesThatTheScriptHasVanished(t *testing.T) {
	r := newRig(t, `kill -KILL $PPID`)
	if _, err := r.Run(t.Context(), r.guests); err == nil || !strings.Contains(err.Error(), "vanished") {
		t.Errorf("%v", err)
	}
}

func TestCheck(t *testing.T) {
	for want, change := range map[string]func(*rig){
		"no such file":    func(r *rig) { r.In = []string{"absent"} },
		"would both be":   func(r *rig) { r.In = []string{"/bin/sh", "/usr/bin/sh"} },
		"inside":          func(r *rig) { r.Out = []string{"../x"} },
		"DOS line breaks": func(r *rig) { r.write(r.Command[0], "#!/bin/sh\r\n") },
	} {
		r := newRig(t, "")
		change(r)
		if err := r.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
