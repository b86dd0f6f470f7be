package client_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
)

// This example tries one fault for each guest of a cluster, all from the same checkpoint.
func Example() {
	dir, stop := startLab() // runs "fermata lab --dir DIR"
	defer stop()
	ctx := context.Background()

	c, err := client.Dial(ctx, client.Lab(dir))
	check(err)
	defer c.Close()
	_, err = c.Create(ctx, specification(dir))
	check(err)
	_, err = c.Start(ctx, "demo")
	check(err)
	start, err := c.Checkpoint(ctx, &api.CheckpointRequest{Cluster: "demo"})
	check(err)

	for _, guest := range []string{"a", "b"} {
		_, err = c.Inject(ctx, "demo", &api.Fault{Kind: "pause", Guests: []string{guest}, ForMs: 600_000})
		check(err)
		fmt.Println("running during the fault:", running(ctx, c))
		_, err = c.Rollback(ctx, start.GetId())
		check(err)
		fmt.Println("running after the rollback:", running(ctx, c))
	}

	fmt.Println("deleting it while it runs:", fault.ClassOf(c.Delete(ctx, "demo")))
	_, err = c.Stop(ctx, "demo")
	check(err)
	check(c.Delete(ctx, "demo"))

	// Output:
	// running during the fault: [b]
	// running after the rollback: [a b]
	// running during the fault: [a]
	// running after the rollback: [a b]
	// deleting it while it runs: busy
}

// specification describes two guests without an operating system. It writes their disk to dir.
func specification(dir string) []byte {
	disk, path := make([]byte, 1<<20), filepath.Join(dir, "idle.raw")
	copy(disk, "\xf4\xeb\xfd") // a boot sector that halts for ever
	copy(disk[510:], "\x55\xaa")
	check(os.WriteFile(path, disk, 0o644))
	return fmt.Appendf(nil, `
name: demo
guests:
  - {name: a, memory: 16MiB, accel: tcg, disks: [{name: root, path: %[1]q, format: raw}]}
  - {name: b, memory: 16MiB, accel: tcg, disks: [{name: root, path: %[1]q, format: raw}]}
`, path)
}

// running uses Operator, which has all calls of the coordinator.
func running(ctx context.Context, c *client.Client) (names []string) {
	cluster, err := c.Operator().GetCluster(ctx, &api.GetClusterRequest{Name: "demo"})
	check(err)
	for _, g := range cluster.GetGuests() {
		if g.GetState() == api.GuestState_GUEST_STATE_RUNNING {
			names = append(names, g.GetName())
		}
	}
	return names
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
