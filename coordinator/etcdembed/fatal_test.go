package etcdembed_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/etcdembed"
	"fermata/imageio/vfs/mounttest"
)

func TestRun_NamesAFullDiskBeforeItEndsTheProcess(t *testing.T) {
	const variable = "FERMATA_TEST_SMALL_DIR"
	if dir := os.Getenv(variable); dir != "" {
		s, err := etcdembed.New(etcdembed.Config{Dir: dir, Listen: "127.0.0.1:0"})
		if err != nil {
			t.Fatal(err)
		}
		t.Fatal(s.Run(t.Context(), func(ctx context.Context, c *clientv3.Client) (err error) {
			for i := 0; err == nil; i++ {
				_, err = c.Put(ctx, fmt.Sprint(i), strings.Repeat("x", 1<<20))
			}
			return err
		}))
	}
	dir := t.TempDir() + "/small"
	mounttest.Mount(t, "tmpfs", dir, "size=140m") // etcd allocates two logs of 64 MB
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"="+dir)
	said, err := child.CombinedOutput()
	if err == nil || !strings.Contains(string(said), "records in "+dir) || !strings.Contains(string(said), "no space") {
		t.Errorf("the process has ended with %v: %s", err, said)
	}
}
