package tutorial

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/world"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// The IDs of ordinary users. They have no accounts.
const alice, bob = 61731, 61732

// workstation is a machine on which Fermata is unpacked, but nothing is configured. It has its own network, processes
// and /dev/shm, so a lab in the background cannot outlive the test.
type workstation struct {
	*testing.T
	site   string // has the programs, a kernel, images and homes
	world  *world.World
	kernel *exec.Cmd // holds the namespaces
}

// bootScript is the workstation's first process, which also collects orphans.
const bootScript = `mount -t tmpfs -o mode=1777 shm /dev/shm
[ ! -d /etc/fermata ] || mount -t tmpfs etc /etc/fermata
echo ready
sleep infinity & wait`

func newWorkstation(t *testing.T, outside world.Config) *workstation {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools)
	check := terminal{T: t}.check
	site, err := os.MkdirTemp("", "fermata-desk-") // t.TempDir is closed to other users
	check(err)
	t.Cleanup(func() { check(os.RemoveAll(site)) })
	check(os.Chmod(site, 0o755))
	w := &workstation{T: t, site: site}
	check(labrun.Build(t.Context(), site+"/fermata"))
	_, err = containers.Provide(t.Context(), site+"/fermata", mustrun.GuestDir(t))
	check(err)
	w.install(filepath.Join(mustrun.GuestDir(t), "vmlinuz"))
	w.install(filepath.Join(mustrun.GuestDir(t), "modules"))
	_, err = deb.Output(t.Context(), site, "chmod", "a+rX", "fermata", "fermata-init")
	check(err)
	if outside.Dir == "" {
		outside.Dir = t.TempDir()
	}
	w.world, err = world.New(outside)
	check(err)
	t.Cleanup(func() { check(w.world.Close()) })
	w.boot()
	t.Cleanup(w.powerOff)
	return w
}

// install copies a file or a directory to where all users can read it, and returns the new path.
func (w *workstation) install(path string) string {
	copied := filepath.Join(w.site, filepath.Base(path))
	_, err := deb.Output(w.Context(), "", "sh", "-ec", `cp -rH --reflink=auto "$0" "$1"; chmod -R a+rX "$1"`, path, copied)
	terminal{T: w.T}.check(err)
	return copied
}

func (w *workstation) boot() {
	check := terminal{T: w.T}.check
	line := slices.Concat([]string{labrun.Setpriv, "--pdeathsig", "KILL", "--"}, w.world.Prefix(),
		[]string{"unshare", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", bootScript})
	w.kernel = exec.Command(line[0], line[1:]...)
	w.kernel.Stderr = os.Stderr
	said, err := w.kernel.StdoutPipe()
	check(err)
	check(w.kernel.Start())
	_, err = bufio.NewReader(said).ReadString('\n')
	check(err)
}

// powerOff kills all processes at once, and loses the files in memory.
func (w *workstation) powerOff() {
	terminal{T: w.T}.check(w.kernel.Process.Kill())
	_ = w.kernel.Wait() // it was killed
	waittest.Until(w.T, time.Minute, "the workstation has no process", func() bool {
		pids, err := w.world.Processes()
		return err == nil && !slices.ContainsFunc(pids, func(pid int) bool { return pid != os.Getpid() })
	})
}

// login returns a terminal in the home of a user.
func (w *workstation) login(uid int) terminal {
	id := strconv.Itoa(uid)
	t := terminal{T: w.T, dir: filepath.Join(w.site, id)}
	t.check(os.Mkdir(t.dir, 0o755))
	t.check(os.Chown(t.dir, uid, uid))
	t.env = []string{
		"PATH=" + w.site + ":/usr/bin:/bin:/usr/sbin:/sbin", "HOME=" + t.dir,
		"FERMATA_CONTAINER_KERNEL=" + w.site + "/vmlinuz",
	}
	t.enter = func() []string {
		pid := strconv.Itoa(w.kernel.Process.Pid)
		return []string{"nsenter", "--target", pid, "--net", "--mount", "--pid=/proc/" + pid + "/ns/pid_for_children",
			"--setuid", id, "--setgid", id, "env", "--chdir", t.dir}
	}
	w.Cleanup(func() {
		if logs, _ := filepath.Glob(t.dir + "/.fermata/lab"); w.Failed() && len(logs) > 0 {
			w.Log((&labrun.Lab{Dir: logs[0]}).Logs())
		}
	})
	return t
}

// daemons is a command that lists the user's processes of Fermata and QEMU.
const daemons = `for p in /proc/[0-9]*; do [ ! -O $p ] || readlink $p/exe || true; done |
	{ grep -e fermata -e qemu || true; }`

// wantNoProcess waits for the end of the user's lab.
func (t terminal) wantNoProcess() {
	t.Helper()
	waittest.Until(t.T, time.Minute, "the lab has no process", func() bool { return t.run(daemons) == "" })
}

// wantNothingLeft checks that the user's lab has ended, and has nothing in memory.
func (t terminal) wantNothingLeft() {
	t.Helper()
	t.wantNoProcess()
	if left := t.run("find /dev/shm -mindepth 1 -maxdepth 1 -uid $(id -u)"); left != "" {
		t.Errorf("the lab has left %s", strings.TrimSpace(left))
	}
}
