// Package glustertest runs GlusterFS on one machine, in its own network namespace,
// for tests that need a real parallel file system.
//
// Only tests import it. It needs root, glusterd and mount.glusterfs.
package glustertest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs/mounttest"
)

// host is the address of all servers, inside the namespace. GlusterFS refuses
// loopback addresses as hosts of bricks.
const host = "10.77.9.1"

// bricks is the number of directories that make up a volume.
const bricks = 3

// Kind determines how a volume distributes data over its bricks.
type Kind string

const (
	// Distribute stores each file on one brick.
	Distribute Kind = "distribute"
	// Disperse stores each file on all bricks, with an erasure code that tolerates
	// the loss of one.
	Disperse Kind = "disperse"
)

// Volume is a mounted volume.
type Volume struct {
	dir    string
	point  string
	holder *exec.Cmd // keeps the network namespace alive
	daemon *exec.Cmd
}

// budget limits each step of starting and stopping a volume.
const budget = 30 * time.Second

// Mount creates a volume in the directory dir and mounts it. Callers must call Close.
func Mount(dir string, kind Kind) (_ *Volume, err error) {
	v := &Volume{dir: dir, point: filepath.Join(dir, "mnt")}
	defer func() {
		if err != nil {
			err = errors.Join(err, v.Close())
		}
	}()
	for _, d := range []string{"mnt", "lib", "run", "log"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			return nil, err
		}
	}
	v.holder = exec.Command("unshare", "--net", "sleep", "infinity")
	v.holder.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := v.holder.Start(); err != nil {
		v.holder = nil
		return nil, fmt.Errorf("make network namespace: %w", err)
	}
	if err := await("the network namespace", v.isApart); err != nil {
		return nil, err
	}
	for _, args := range [][]string{{"ip", "link", "set", "lo", "up"}, {"ip", "addr", "add", host + "/32", "dev", "lo"}} {
		if _, err := v.run(args...); err != nil {
			return nil, err
		}
	}
	if err := v.startDaemon(); err != nil {
		return nil, err
	}
	create := []string{"volume", "create", "v"}
	if kind == Disperse {
		create = append(create, "disperse", strconv.Itoa(bricks), "redundancy", "1")
	}
	for i := range bricks {
		create = append(create, fmt.Sprintf("%s:%s", host, filepath.Join(dir, fmt.Sprint("brick", i))))
	}
	for _, args := range [][]string{append(create, "force"), {"volume", "start", "v"}} {
		if _, err := v.gluster(args...); err != nil {
			return nil, err
		}
	}
	// When the volume starts, its bricks may not have reported their ports yet.
	err = await("the mount", func() bool {
		_, err := v.run("mount", "-t", "glusterfs", "-o", "log-file="+filepath.Join(dir, "log", "mnt.log"), host+":/v", v.point)
		return err == nil && mounted(v.point)
	})
	if err != nil {
		return nil, err
	}
	return v, nil
}

// Dir returns the mount point.
func (v *Volume) Dir() string { return v.point }

// KillBrick kills the server of one brick with SIGKILL.
func (v *Volume) KillBrick(i int) error {
	out, err := v.gluster("volume", "status", "v", "detail", "--xml")
	if err != nil {
		return err
	}
	at := strings.Index(out, fmt.Sprint("brick", i, "</path>"))
	if at < 0 {
		return fmt.Errorf("no brick %d in %s", i, out)
	}
	_, rest, _ := strings.Cut(out[at:], "<pid>")
	word, _, _ := strings.Cut(rest, "</pid>")
	pid, err := strconv.Atoi(word)
	if err != nil || pid <= 1 {
		return fmt.Errorf("brick %d has pid %q", i, word)
	}
	return unix.Kill(pid, unix.SIGKILL)
}

// Close unmounts the volume and ends all its processes. It also works on a volume
// that was only partly started.
func (v *Volume) Close() error {
	var errs []error
	if mounted(v.point) {
		errs = append(errs, mounttest.Unmount(v.point))
	}
	if v.daemon != nil {
		_, _ = v.gluster("volume", "stop", "v", "force") // also ends the bricks; it fails if there are none
		errs = append(errs, v.daemon.Process.Kill())
		_ = v.daemon.Wait() // the error only says that it was killed
	}
	if v.holder != nil {
		errs = append(errs, v.killAll(), v.holder.Process.Kill())
		_ = v.holder.Wait() // as above
	}
	return errors.Join(errs...)
}

// killAll kills the remaining processes in the namespace. All of them belong to this
// volume.
func (v *Volume) killAll() error {
	ours, err := os.Readlink(v.namespace())
	if err != nil {
		return err
	}
	return await("the processes of the volume to end", func() bool {
		left := false
		entries, err := os.ReadDir("/proc")
		if err != nil {
			return false
		}
		for _, e := range entries {
			pid, err := strconv.Atoi(e.Name())
			if err != nil || pid == v.holder.Process.Pid {
				continue
			}
			if ns, err := os.Readlink(filepath.Join("/proc", e.Name(), "ns", "net")); err == nil && ns == ours {
				left = true
				_ = unix.Kill(pid, unix.SIGKILL) // it may already have ended
			}
		}
		return !left
	})
}

func (v *Volume) namespace() string {
	return filepath.Join("/proc", strconv.Itoa(v.holder.Process.Pid), "ns", "net")
}

// isApart reports whether the holder has its own network namespace yet.
func (v *Volume) isApart() bool {
	theirs, err := os.Readlink(v.namespace())
	ours, err2 := os.Readlink("/proc/self/ns/net")
	return err == nil && err2 == nil && theirs != ours
}

func (v *Volume) startDaemon() error {
	volfile := filepath.Join(v.dir, "glusterd.vol")
	text := fmt.Sprintf(`volume management
    type mgmt/glusterd
    option working-directory %s
    option run-directory %s
    option glusterd-sockfile %s
    option transport-type socket
    option transport.socket.bind-address %s
    option base-port 49152
    option max-port 60999
end-volume
`, filepath.Join(v.dir, "lib"), filepath.Join(v.dir, "run"), v.socket(), host)
	if err := os.WriteFile(volfile, []byte(text), 0o600); err != nil {
		return err
	}
	v.daemon = v.command("glusterd", "-N", "--volfile="+volfile, "-l", filepath.Join(v.dir, "log", "glusterd.log"), "-p", filepath.Join(v.dir, "run", "glusterd.pid"))
	if err := v.daemon.Start(); err != nil {
		v.daemon = nil
		return fmt.Errorf("start glusterd: %w", err)
	}
	return await("glusterd", func() bool {
		_, err := v.gluster("pool", "list")
		return err == nil
	})
}

func (v *Volume) socket() string { return filepath.Join(v.dir, "run", "glusterd.socket") }

// command returns a command that runs in the namespace, and is killed when this
// process ends.
func (v *Volume) command(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--net=" + v.namespace(), "--"}, args...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (v *Volume) run(args ...string) (string, error) {
	var out bytes.Buffer
	cmd := v.command(args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(out.String()))
	}
	return out.String(), nil
}

func (v *Volume) gluster(args ...string) (string, error) {
	return v.run(append([]string{"gluster", "--mode=script", "--glusterd-sock=" + v.socket(), "--log-file=" + filepath.Join(v.dir, "log", "cli.log")}, args...)...)
}

func mounted(point string) bool {
	var st, up unix.Stat_t
	if unix.Stat(point, &st) != nil {
		return true // a mount whose server is gone also answers with an error
	}
	return unix.Stat(filepath.Dir(point), &up) == nil && st.Dev != up.Dev
}

// await polls until ready returns true. It is for events that cannot notify us.
func await(what string, ready func() bool) error {
	for begun := time.Now(); !ready(); time.Sleep(50 * time.Millisecond) {
		if time.Since(begun) > budget {
			return fmt.Errorf("waited %s for %s", budget, what)
		}
	}
	return nil
}
