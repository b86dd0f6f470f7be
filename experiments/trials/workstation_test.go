package trials

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// workstation is a machine with neither an installation nor a batch system. Each command has a network of its own, and
// no KVM.
type workstation struct {
	*testing.T
	dir, user string
	variable  string // that its commands get, as NAME=VALUE
	in        string // the directory in which they start, below dir
	piped     string // their standard input; empty: they have none
}

// workstationScript waits for a file that its user makes.
const workstationScript = `cat >/dev/null; echo begun | tee -a log
until [ -e "$HOME/gates/open" ]; do sleep 0.2; done
echo ended | tee -a log; exit 3`

func newWorkstation(t *testing.T, user int) workstation {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools)
	w := workstation{t, t.TempDir(), strconv.Itoa(user), "TMUX=one", "home/case", ""}
	fermata := fermataBinary(t)
	building.Lock()
	_, err := containers.Provide(t.Context(), fermata, mustrun.GuestDir(t))
	building.Unlock()
	w.check(err)
	w.check(run(t.Context(), "sh", "-ec", `cd "$0"; chmod 755 . ..; install "$1" fermata; install "${1%/*}/fermata-init" .
cp "$2/vmlinuz" .; mkdir modules layer; cp -al "$2"/modules/* modules 2>/dev/null || cp -a "$2"/modules/* modules
install -d -m 700 -o "$3" home home/case home/gates tmp; install -m 0 /dev/null closed; printf %s "$4" >layer/job.sh`,
		w.dir, fermata, mustrun.GuestDir(t), w.user, workstationScript))
	w.check(containers.Write(t.Context(), w.dir+"/image", v1.Config{}, w.dir+"/layer"))
	t.Cleanup(func() {
		w.kill()
		for _, dir := range w.inMemory() {
			w.check(os.RemoveAll(dir))
		}
	})
	return w
}

func (w workstation) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// processes returns those that the user's commands have started. They have the workstation's TMPDIR, or name it.
func (w workstation) processes() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*") // well-formed
	for _, dir := range all {
		line, _ := os.ReadFile(dir + "/cmdline") // it has ended
		variables, _ := os.ReadFile(dir + "/environ")
		if pid, _ := strconv.Atoi(filepath.Base(dir)); bytes.Contains(append(variables, line...), []byte(w.dir+"/tmp")) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// kill kills all at once, but for QEMU, which has to end by itself.
func (w workstation) kill() {
	w.Helper()
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		for _, pid := range w.processes() {
			if program, _ := os.Readlink("/proc/" + strconv.Itoa(pid) + "/exe"); program == w.dir+"/fermata" {
				_ = syscall.Kill(pid, signal) // it may have ended
			}
		}
	}
	w.awaitNoProcess()
}

func (w workstation) awaitNoProcess() {
	w.Helper()
	waittest.Until(w, stepBudget, "no process is left", func() bool { return len(w.processes()) == 0 })
}

func (w workstation) inMemory() []string {
	dirs, _ := filepath.Glob("/dev/shm/fermata-own-" + w.user + "-*") // well-formed
	return dirs
}

func (w workstation) list(dir string) (names string) {
	w.Helper()
	entries, err := os.ReadDir(filepath.Join(w.dir, dir))
	w.check(err)
	for _, e := range entries {
		names += e.Name() + " "
	}
	return strings.TrimSpace(names)
}

// localRun is one "fermata run".
type localRun struct {
	workstation
	cmd    *exec.Cmd
	output string // the path
	ended  chan struct{}
}

var emulated = []string{"--accel=tcg", "--memory=160MiB", "--vcpus=1", "--interval=never"}

func (w workstation) begin(flags ...string) localRun {
	w.Helper()
	file, err := os.CreateTemp(w.dir, "output")
	w.check(err)
	const script = `ip link set lo up; [ ! -e /dev/kvm ] || mount --bind "$0/closed" /dev/kvm; cd "$0/$3"
u=$1 variable=$2; shift 3
exec setpriv --reuid=$u --regid=$u --clear-groups env -i --default-signal \
	"$variable" HOME="$0/home" TMPDIR="$0/tmp" PATH=/usr/bin:/bin \
	https_proxy=http://127.0.0.1:9 FERMATA_CONTAINER_KERNEL="$0/vmlinuz" "$0/fermata" run "$@" "$0/image" sh /job.sh`
	cmd := exec.Command("sh", append([]string{"-ec", script, w.dir, w.user, w.variable, w.in}, flags...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Setpgid: true}
	if cmd.Stdout, cmd.Stderr = file, file; w.piped != "" {
		cmd.Stdin = strings.NewReader(w.piped)
	}
	w.check(errors.Join(cmd.Start(), file.Close()))
	r := localRun{w, cmd, file.Name(), make(chan struct{})}
	go func() {
		defer close(r.ended)
		_ = cmd.Wait() // the status says it
	}()
	return r
}

func (r localRun) printed() string {
	text, err := os.ReadFile(r.output)
	r.check(err)
	return string(text)
}

func (r localRun) hasEnded() bool {
	select {
	case <-r.ended:
		return true
	default:
		return false
	}
}

func (r localRun) prints(text string) localRun {
	r.Helper()
	waittest.Until(r, bootBudget, "the job prints "+text, func() bool {
		return r.hasEnded() || strings.Contains(r.printed(), text)
	})
	if !strings.Contains(r.printed(), text) {
		r.Fatalf("the job has ended without %q:\n%s", text, r.printed())
	}
	return r
}

// gets sends a signal as a terminal does.
func (r localRun) gets(signal syscall.Signal) localRun {
	r.check(syscall.Kill(-r.cmd.Process.Pid, signal))
	return r
}

func (r localRun) ends(status int, pattern string) {
	r.Helper()
	waittest.Until(r, bootBudget, "the job ends", r.hasEnded)
	if r.cmd.ProcessState.ExitCode() != status || !regexp.MustCompile(pattern).MatchString(r.printed()) {
		r.Fatalf("%v, want status %d and %q:\n%s", r.cmd.ProcessState, status, pattern, r.printed())
	}
}

func (w workstation) openGate() { w.check(os.WriteFile(w.dir+"/home/gates/open", nil, 0o644)) }

func (w workstation) wantLog(want string) {
	w.Helper()
	if log, err := os.ReadFile(w.dir + "/home/case/log"); string(log) != want {
		w.Errorf("the log is %q, %v", log, err)
	}
	w.awaitNoProcess()
	if left := w.list("home/case") + w.list("home/.fermata/jobs") + w.list("tmp"); left != "log" || w.inMemory() != nil {
		w.Errorf("the job has left %q and %q", left, w.inMemory())
	}
}

// TestLong_Workstation_TheSameCommandContinues takes about 1 minute.
func TestLong_Workstation_TheSameCommandContinues(t *testing.T) {
	w := newWorkstation(t, 61741)
	w.begin().ends(fault.Denied.ExitCode(), `cannot use KVM.*--accel tcg`)
	first := w.begin(emulated...).prints("begun\n")
	w.begin(emulated...).ends(fault.Exists.ExitCode(), `runs a job with this key`)
	first.gets(syscall.SIGINT).ends(paused, `(?s)runs its own coordinator.*the same command in this directory continues`)

	w.begin(emulated...).prints("restarted")
	if w.kill(); w.list("tmp") == "" {
		t.Error("a killed job has left nothing for the next to remove")
	}
	w.openGate()
	w.begin(emulated...).ends(3, `(?s)restarted.*\nbegun\n(.*\n)?ended\n`) // in a new file
	w.wantLog("begun\nended\n")
}

// It takes about 3 minutes.
func TestLong_Workstation_MeetsTrouble(t *testing.T) {
	w := newWorkstation(t, 61742)
	w.begin(emulated...).prints("begun\n").gets(syscall.SIGHUP).ends(paused, "took ")
	w.begin(emulated...).prints("restarted").gets(syscall.SIGKILL).ends(-1, "")
	w.awaitNoProcess()
	w.begin(append(emulated, "--memory=192MiB")...).ends(fault.Mismatch.ExitCode(), "other machines.*--fresh")

	w.variable = "CASE=2"
	w.begin(emulated...).ends(fault.Mismatch.ExitCode(), `have changed since: \$CASE; add --fresh`)
	w.variable = "TMUX=another"

	private := w.dir + "/home/.fermata"
	w.check(os.Rename(private+"/jobs", w.dir+"/jobs"))
	w.begin(emulated...).ends(fault.NotFound.ExitCode(), "has left checkpoints below")
	w.check(errors.Join(os.Remove(private+"/jobs"), os.Rename(w.dir+"/jobs", private+"/jobs")))
	repositories, _ := filepath.Glob(w.dir + "/home/.fermata/jobs/*/repository")
	w.check(os.Rename(repositories[0], w.dir+"/purged"))
	w.begin(emulated...).ends(fault.NotFound.ExitCode(), "are gone from the repository")
	w.check(errors.Join(os.RemoveAll(repositories[0]), os.Rename(w.dir+"/purged", repositories[0])))
	w.check(os.Remove(repositories[0] + "/fermata-repository"))
	w.begin(emulated...).prints("restarted").gets(syscall.SIGINT).ends(paused, "")

	// A fresh start gives the checkpoint up, even if it is killed before it has one of its own.
	w.begin(append(emulated, "--fresh")...).prints("begun\n")
	w.kill()
	w.begin(emulated...).prints("booted afresh").prints("begun\n").gets(syscall.SIGTERM).ends(paused, "took ")
	w.variable, w.piped = "CASE=3", "3\n" // whoever asks for the results need not repeat the input
	w.begin(append(emulated, "--deliver")...).ends(0, "copied the results")
	w.wantLog("begun\n")
	w.piped = ""

	// After a failure, the same command begins anew.
	w.openGate()
	for range 2 {
		w.begin(emulated...).ends(3, "(?s)started.*\nbegun\nended\n")
	}
	w.wantLog("begun\nbegun\nended\nbegun\nended\n")
}

// It takes about 1 minute.
func TestLong_Workstation_KeepsTurnsApart(t *testing.T) {
	w := newWorkstation(t, 61744)
	keyed := append([]string{"--key=sim"}, emulated...)
	w.variable, w.piped = "FERMATA_STEP=2", "2\n"
	w.begin(keyed...).prints("begun\n").gets(syscall.SIGINT).ends(paused, "took ")
	w.openGate()
	w.variable = "FERMATA_STEP=1"
	for _, w.in = range []string{"home/gates", "home/case"} { // a key is the same in each directory
		w.begin(keyed...).ends(fault.Mismatch.ExitCode(), `^fermata: [^\n]*FERMATA_STEP was "2"`)
	}
	w.variable = "APPTAINER_BIND=" + w.dir + "/home/gates:/data"
	w.begin(keyed...).ends(fault.Mismatch.ExitCode(), `^fermata: [^\n]*another command line`)
	w.variable, w.in = "FERMATA_STEP=2", "home/gates"
	w.begin(keyed...).ends(fault.Mismatch.ExitCode(), `^fermata: [^\n]*saved in "[^"]*/home/case"`)
	w.in, w.piped = "home/case", "1\n"
	w.begin(keyed...).ends(fault.Mismatch.ExitCode(), `has got another standard input`)
	w.piped = "" // whoever names the key need not repeat a pipe that has ended
	w.begin(keyed...).ends(3, `(?s)restarted.*\nended\n`)
}

// signal sends a signal to the process of the user whose command line has a text.
func (w workstation) signal(text string, signal syscall.Signal) {
	for _, pid := range w.processes() {
		if line, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline"); bytes.Contains(line, []byte(text)) {
			w.check(syscall.Kill(pid, signal))
		}
	}
}

// The launcher passes no input on, as that of PBS. It takes about 3 minutes.
func TestLong_OwnDaemons_EndTogether(t *testing.T) {
	w := newWorkstation(t, 61743)
	job := append([]string{"--job=1", "--launcher=env", "--requeue=echo again"}, emulated...)
	first := w.begin(job...).prints("begun\n").gets(syscall.SIGSTOP)
	w.signal("job\x00anchor", syscall.SIGTERM) // as Slurm does to a script without exec
	first.gets(syscall.SIGKILL).ends(-1, "")
	w.awaitNoProcess()
	w.begin(job...).prints("restarted").gets(syscall.SIGKILL).ends(-1, "")
	w.awaitNoProcess()

	silent := w.begin(append(job, "--patience=10s")...).prints("restarted")
	w.signal("job\x00agent", syscall.SIGSTOP)
	silent.ends(paused, "(?s)has been silent.*again")
	w.awaitNoProcess()
	for try := range 4 {
		run := w.begin(job...).prints("restarted")
		if w.signal("job\x00agent", syscall.SIGKILL); try < 3 {
			run.ends(paused, "(?s)agent on .* has ended.*again")
		} else {
			run.ends(fault.Aborted.ExitCode(), "daemons keep failing.*checkpoints are kept")
		}
	}
	w.openGate()
	w.begin(job...).ends(3, "\nended\n")
}
