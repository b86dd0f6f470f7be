package trials

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/experiments/guests/quick"
	"fermata/experiments/internal/world"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

const (
	mirrorName = "mirror.example"
	natSpec    = `name: trial
networks:
  - {name: lan, outside: allow, gateway: {nat: true}}
guests:
  - name: g1
    memory: 128MiB
    accel: tcg
    kernel: vmlinuz
    initrd: plain.img
    cmdline: >-
      console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off rodata=off
      initcall_blacklist=tracer_init_tracefs,trace_eval_init,slab_sysfs_init,ftrace_check_for_weak_functions
    nics: [{network: lan}]
    disks: [{name: data, path: ext4.raw, format: raw, no_flush: true}]
    cloud_init: {user: root}
`
)

// natRig is a lab on the host of a world, whose mirror has the file hello.
type natRig struct {
	*rig
	world *world.World
}

func newNATRig(t *testing.T) natRig {
	mustrun.Need(t, mustrun.NetNS)
	served := t.TempDir()
	w, err := world.New(world.Config{Dir: served, Names: []string{mirrorName}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	r := natRig{rig: newRig(t, 2), world: w}
	r.Prefix = w.Prefix()
	r.check(os.WriteFile(filepath.Join(served, "hello"), []byte("from outside"), 0o644))
	return r
}

// inGuest returns the output of a command, whatever its status.
func (r natRig) inGuest(line string) string {
	r.Helper()
	var out strings.Builder
	r.check(r.Command(r.Context(), &out, nil, "exec", r.cluster+"/g1", "--", "sh", "-c", line+" 2>&1; true"))
	return out.String()
}

// wantFetches wants the guest to get the file from the first server, and to be refused by the others.
func (r natRig) wantFetches(servers ...string) {
	r.Helper()
	for i, server := range servers {
		want := "Connection refused"
		if i == 0 {
			want = "from outside"
		}
		if got := r.inGuest("wget -q -O - http://" + server + "/hello"); !strings.Contains(got, want) {
			r.Fatalf("fetch from %s: %q, want %q", server, got, want)
		}
	}
}

// onHost waits until the host has this many processes, and returns them.
func (r natRig) onHost(count int) (pids []int) {
	r.Helper()
	r.check(labrun.Poll(r.Context(), stepBudget, fmt.Sprint(count, " processes on the host"), func() (_ bool, err error) {
		pids, err = r.world.Processes()
		return len(pids) == count, err
	}))
	return pids
}

// hostNetwork describes the host's devices, routes and forwarding.
func (r natRig) hostNetwork() string {
	r.Helper()
	const script = "ip -o link | cut -d: -f2; ip -4 route show table all; cat /proc/sys/net/ipv4/ip_forward"
	var out []byte
	r.check(r.world.OnHost(func() (err error) {
		out, err = exec.Command("sh", "-ec", script).Output()
		return err
	}))
	return strings.ReplaceAll(string(out), "linkdown ", "") // the kernel takes a moment to notice a new cable
}

// It takes about 1 minute.
func TestLong_Lab_NAT(t *testing.T) {
	r := newNATRig(t)
	before := r.hostNetwork()
	r.check(quick.Build(t.Context(), mustrun.GuestDir(t), r.Dir, quick.Image{Name: "plain"}))
	spec := filepath.Join(r.Dir, "cluster.yaml")
	r.check(os.WriteFile(spec, []byte(natSpec), 0o644))

	r.start()
	r.must(nil, "image", "add", "blank", r.writeDisk("blank", nil))
	r.refused(fault.Denied, []string{"fermata lab --nat"},
		"up", "closed", "--image", "blank", "--memory", "16MiB", "--accel", "tcg", "--nat")
	r.check(r.End())

	r.Args = []string{"--nat"}
	r.start()
	r.must(nil, "node", "cordon", "n2")
	r.must(nil, "up", "-f", spec)
	const coordinator = "10.99.0.1:7410"
	r.wantFetches(mirrorName, world.Host, world.LinkLocal, coordinator)

	t.Log("a new agent keeps the gateway, and can replace it")
	gateway := r.onHost(1)
	r.check(r.RenewAgent(t.Context(), "n1", "", r.cluster, 1))
	r.wantFetches(mirrorName)
	if now := r.onHost(1); !slices.Equal(now, gateway) {
		t.Errorf("the gateway is process %v, want %v", now, gateway)
	}
	r.check(labrun.Kill(gateway...))
	r.check(labrun.Poll(t.Context(), stepBudget, "a new gateway", func() (bool, error) {
		now, err := r.world.Processes()
		return len(now) == 1 && now[0] != gateway[0], err
	}))
	r.wantFetches(mirrorName)

	t.Log("the cluster restarts on the other node")
	r.checkpoint()
	r.must(nil, "node", "uncordon", "n2")
	r.must(nil, "node", "cordon", "n1")
	r.must(nil, "cluster", "stop", r.cluster, "--yes")
	r.must(nil, "restart", r.cluster)
	placed, err := r.AwaitCalm(t.Context(), stepBudget, r.cluster)
	r.check(err)
	if placed[0].Node != "n2" {
		t.Fatalf("the guest is on %s, want n2", placed[0].Node)
	}
	r.wantFetches(mirrorName)
	if now := r.hostNetwork(); now != before {
		t.Errorf("the host's network has changed from\n%s\nto\n%s", before, now)
	}

	t.Log("nothing stays on the host of a killed lab, and the next lab has other rules")
	_, err = r.KillAll(t.Context(), r.cluster)
	r.check(err)
	r.onHost(0)
	r.Args = []string{"--nat", "--nat-allow", "0.0.0.0/0:7410," + world.Host + ":80"}
	r.start()
	r.must(nil, "restart", r.cluster)
	r.wantFetches(world.Host, mirrorName, coordinator)

	t.Log("if only the lab's own process is killed, the next lab ends the gateway with its guest")
	killed := r.PID()
	r.check(labrun.Kill(killed))
	r.check(labrun.Poll(t.Context(), stepBudget, "the lab to be gone", func() (bool, error) {
		return labrun.ProcessState(killed) == 0, nil
	}))
	r.Args = nil
	r.start() // the earlier daemons may still answer
	r.onHost(0)
	r.check(labrun.Poll(t.Context(), stepBudget, "the new coordinator", func() (bool, error) {
		return r.Command(t.Context(), io.Discard, nil, "node", "list") == nil, nil
	}))
}
