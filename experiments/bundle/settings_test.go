package main_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/internal/bundled"
)

// TestLong_BundleSettings shows that doctor finds the bundle's QEMU, and that settings and the host's files still
// count. It takes about 1 minute.
func TestLong_BundleSettings(t *testing.T) {
	b := newBare(t)
	says := func(want string, variables []string, args ...string) {
		t.Helper()
		cmd := b.command(t, append([]string{b.bundle + "/bin/fermata"}, args...)...)
		cmd.Stderr, cmd.Env = nil, append(cmd.Env, variables...)
		if said, err := cmd.CombinedOutput(); !strings.Contains(string(said), want) {
			t.Errorf("%s fermata %s does not say %q (%v):\n%s", variables, args, want, err, said)
		}
	}
	says(filepath.Join(b.bundle, bundled.Dir, string(bundled.QEMU))+" ", nil, "doctor")
	says("/my/qemu", nil, "doctor", "--qemu", "/my/qemu")

	// There is no getent.
	run := []string{"run", "--accel", "tcg", "--vcpus", "1", "--memory", "256MiB", "/image.sif", "id"}
	must(t, os.MkdirAll(b.root+"/etc/fermata", 0o755))
	must(t, os.WriteFile(b.root+"/etc/passwd", fmt.Appendf(nil, "alice:x:%d:%[1]d::/home:/bin/sh\n", user), 0o644))
	says(fmt.Sprintf("uid=%d(alice)", user), nil, run...)

	says("/my/kernel", []string{"FERMATA_CONTAINER_KERNEL=/my/kernel"}, run...)
	must(t, os.WriteFile(b.root+"/etc/fermata/containers.yaml", []byte("busybox: /my/busybox"), 0o644))
	says("/my/busybox", nil, run...)
}
