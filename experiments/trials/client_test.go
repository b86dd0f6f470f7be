package trials

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
)

// greeter is a boot sector that writes "!" and a line feed to the serial port, and halts.
const greeter = "\xba\xf8\x03" + // mov dx, 0x3f8
	"\xb0!\xee" + // mov al, '!'; out dx, al
	"\xb0\n\xee" +
	"\xf4\xeb\xfd" // hlt, for ever

// TestClient_ControlsALab uses the Go client in place of commands, and then runs its example.
func TestClient_ControlsALab(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	ctx := t.Context()
	disk := r.writeDisk("greeter", map[int]string{0: greeter})
	spec := fmt.Appendf(nil,
		"{name: sim, guests: [{name: a, memory: 16MiB, accel: tcg, disks: [{name: d, path: %q, format: raw}]}]}", disk)
	c, err := client.Dial(ctx, client.Lab(r.Dir))
	r.check(err)
	defer c.Close()

	_, err = c.Create(ctx, spec)
	r.check(err)
	started, err := c.Start(ctx, "sim")
	if err != nil || started.GetState() != api.ClusterState_CLUSTER_STATE_RUNNING {
		t.Fatalf("started %v, %v, want it running", started, err)
	}
	console, err := c.Console(ctx, "sim", "a")
	r.check(err)
	_, err = bufio.NewReader(console).ReadString('!')
	r.check(err)
	r.check(console.Close())
	if _, err := c.DialGuest(ctx, "sim", "a", 80); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("connect to a guest without a network: %v, want an error (invalid)", err)
	}

	first, err := c.Checkpoint(ctx, &api.CheckpointRequest{Cluster: "sim"})
	r.check(err)
	_, err = c.Checkpoint(ctx, &api.CheckpointRequest{Cluster: "sim"})
	r.check(err)
	if back, err := c.Rollback(ctx, first.GetId()); err != nil || back.GetCheckpointId() != first.GetId() {
		t.Errorf("rolled back %v, %v, want %s", back, err, first.GetId())
	}
	_, err = c.Branch(ctx, &api.BranchRequest{CheckpointId: first.GetId(), Name: "twig"})
	r.check(err)

	paused, err := c.Inject(ctx, "twig", &api.Fault{Kind: "pause", Guests: []string{"a"}, ForMs: 600_000})
	r.check(err)
	active := func(i *api.Injection) bool { return i.GetId() == paused.GetId() && i.GetActive() }
	if listed, err := c.Injections(ctx, "twig"); err != nil || !slices.ContainsFunc(listed, active) {
		t.Errorf("listed %v, %v, want the pause active", listed, err)
	}
	if cleared, err := c.Clear(ctx, "twig"); err != nil || len(cleared) != 1 || active(cleared[0]) {
		t.Errorf("cleared %v, %v, want the pause ended", cleared, err)
	}
	for _, name := range []string{"sim", "twig"} {
		_, err := c.Stop(ctx, name)
		r.check(err)
		r.check(c.Delete(ctx, name))
	}

	file := filepath.Join(r.Dir, "cluster.yaml")
	r.check(os.WriteFile(file, spec, 0o644))
	example := exec.CommandContext(ctx, "go", "run", "-trimpath", "fermata/protocol/client/example", r.Dir, file)
	example.Stderr = t.Output()
	said, err := example.Output()
	if want := `^pause of \[a\], hits: 1\nback at sim@\d+ after \d+ ms\n$`; err != nil ||
		!regexp.MustCompile(want).Match(said) {
		t.Errorf("the example printed %q, %v, want %s", said, err, want)
	}
	if _, err := r.Cluster(ctx, "sim"); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("the example's cluster: %v, want it deleted", err)
	}
}
