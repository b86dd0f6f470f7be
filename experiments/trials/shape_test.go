package trials

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_Cluster_OfUnlikeGuests checkpoints a cluster of two different guests, and rolls it back with
// the guests on each other's node. One guest has one vCPU and 128 MiB of memory, the other has two
// vCPUs and 1 GiB. Both have a disk and network cards on two networks. The canary uses the second
// card. It takes about 1 minute.
func TestLong_Cluster_OfUnlikeGuests(t *testing.T) {
	r := newRig(t, 2)
	r.app.Work = guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 200, SizeBytes: 300, SecondNIC: true, Length: time.Hour}
	image := mustrun.GuestDir(t)
	base := filepath.Join(r.Dir, "base.raw")
	if err := os.WriteFile(base, bytes.Repeat([]byte("base"), 1<<20), 0o644); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\n  - name: data\ndefaults:\n  accel: tcg\n  machine: pc-q35-7.2\n  cpu: qemu64\n", r.cluster)
	fmt.Fprintf(&b, "  kernel: %s/vmlinuz\n  initrd: %s/initrd.img\n  disks:\n    - name: data\n      path: %s\n      format: raw\n", image, image, base)
	b.WriteString("  nics:\n    - network: lan\n    - network: data\nguests:\n")
	for i, shape := range []struct {
		memory string
		vcpus  int
		node   string
	}{{"128MiB", 1, "n1"}, {"1GiB", 2, "n2"}} {
		fmt.Fprintf(&b, "  - name: %s\n    memory: %s\n    vcpus: %d\n    node: %s\n    cmdline: %q\n", guests.Name(i+1), shape.memory, shape.vcpus, shape.node, r.app.Cmdline(i+1))
	}
	spec := filepath.Join(r.Dir, "unlike.yaml")
	if err := os.WriteFile(spec, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	r.start()
	r.must(nil, "cluster", "create", "-f", spec)
	r.must(nil, "cluster", "start", r.cluster)
	// flowing waits until each guest has received 200 datagrams since the first status on its console. They are
	// numbered, so these reveal any that was lost before.
	flowing := func(what string) {
		t.Helper()
		r.check(r.consoles().Await(t.Context(), bootBudget, what, func(all map[string][]byte) (bool, error) {
			for name, console := range all {
				var first, last guests.CanaryStatus
				labrun.Each(console, func(l guests.Line) {
					if s, ok := l.Body.(guests.CanaryStatus); ok {
						if last = s; first.Phase == "" {
							first = s
						}
					}
				})
				if last.Missing+last.Doubled+last.Reordered+last.Corrupt > 0 {
					return false, fmt.Errorf("guest %s reports %+v", name, last)
				}
				if last.Received < first.Received+200 {
					return false, nil
				}
			}
			return true, nil
		}))
	}
	flowing("the canary over the second network")
	cp := r.checkpoint()
	t.Logf("%d frames recorded", cp.FramesRecorded)
	r.must(nil, "rollback", r.cluster, "--on", "g1=n2,g2=n1")
	flowing("the canary after the rollback")
}

// unreadable checks that no file of the repository contains any of words.
func (r *rig) unreadable(words ...string) {
	r.Helper()
	files := 0
	err := filepath.WalkDir(filepath.Join(r.Dir, "repository"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		files++
		data, err := os.ReadFile(path)
		for _, w := range words {
			if bytes.Contains(data, []byte(w)) {
				r.Errorf("%s contains %q", path, w)
			}
		}
		return err
	})
	if err != nil || files < 4 {
		r.Errorf("read %d files of the repository, want at least 4; error %v", files, err)
	}
}

// TestLong_Coordinator_OnRealEtcd runs the lab with Debian's etcd server in place of the embedded one,
// and with an encrypted repository. Then it kills all processes, etcd included, and deletes etcd's
// data. The cluster must restart from the repository alone. It takes about 1 minute.
func TestLong_Coordinator_OnRealEtcd(t *testing.T) {
	mustrun.Need(t, mustrun.Etcd)
	r := newRig(t, 2, "--etcd", "http://127.0.0.1:2379", "--encrypt")
	data, pidFile := filepath.Join(r.Dir, "real-etcd"), filepath.Join(r.Dir, "real-etcd.pid")
	// The lab normally creates its network namespace itself. Here etcd must run in it before the
	// lab starts.
	r.Prefix = []string{"unshare", "--net", "sh", "-c", `ip link set lo up
etcd --data-dir "$0" --log-level error --listen-peer-urls http://127.0.0.1:2380 --unsafe-no-fsync >"$0.log" 2>&1 &
echo $! >"$1"
shift
FERMATA_LAB_NAMESPACE=1 exec "$@"`, data, pidFile}
	endEtcd := func(signal syscall.Signal) {
		b, err := os.ReadFile(pidFile)
		if err != nil {
			return // etcd was not started
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
		if err != nil {
			t.Fatal(err)
		}
		// etcd is not a child of this process, which can therefore not wait for it. It sends the
		// signal until the process no longer exists.
		err = labrun.Poll(context.WithoutCancel(t.Context()), stepBudget, "the end of etcd", func() (bool, error) {
			err := syscall.Kill(pid, signal)
			if errors.Is(err, syscall.ESRCH) {
				return true, nil
			}
			return false, err
		})
		if err != nil {
			t.Error(err)
		}
		_ = os.Remove(pidFile)
	}
	t.Cleanup(func() { endEtcd(syscall.SIGKILL) })
	r.start()
	r.bring()
	r.checkpoint()
	r.unreadable("Linux version", "qemu64") // from a guest's memory, and from the specification
	if _, err := r.KillAll(t.Context(), r.cluster); err != nil {
		t.Fatal(err)
	}
	endEtcd(syscall.SIGKILL)
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
	r.start()
	r.must(nil, "restart", r.cluster)
	r.ticking(stepBudget)
	if err := r.End(); err != nil {
		t.Fatal(err)
	}
}
