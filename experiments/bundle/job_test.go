package main_test

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/internal/bundled"
)

const steps = 150

// script hashes a random seed again and again. So only a script that has run once, without a gap, has the right result.
var script = fmt.Sprintf(`sum=$(cat /proc/sys/kernel/random/uuid)
echo "$sum"
for i in $(seq %d); do
	sum=$(printf %%s "$sum" | sha256sum | cut -d ' ' -f 1)
	echo "$i"
	sleep 0.2
done
echo "$sum" >result
env >variables`, steps)

// TestLong_BundleJob runs a job as an ordinary user who has only the bundle. It continues the job after the bundle was
// moved and the cache purged, and then with the host's QEMU. It takes about 2 minutes.
func TestLong_BundleJob(t *testing.T) {
	b := newBare(t)
	var printed []string
	// run interrupts the job after three new lines, unless the job is to end. Its pipe gets the earlier lines again.
	run := func(program string, want int) {
		t.Helper()
		cmd := b.command(t, program, "run", "--accel", "tcg", "--vcpus", "1", "--memory", "256MiB", "/image.sif",
			"sh", "-c", script)
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		before := printed
		printed = nil
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if printed = append(printed, lines.Text()); len(printed) == len(before)+3 && want != 0 {
				must(t, cmd.Process.Signal(os.Interrupt))
			}
		}
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != want {
			t.Fatalf("%s: %v, want status %d; the job has printed %q", program, err, want, printed)
		}
		if len(printed) <= len(before) || !slices.Equal(printed[:len(before)], before) {
			t.Fatalf("%s has printed %q, which does not continue %q", program, printed, before)
		}
	}
	const saved = 75
	run(b.bundle+"/bin/fermata", saved)

	b.move(t, "/opt/moved: [x], y")
	must(t, os.Symlink(b.bundle+"/bin/fermata", b.root+"/opt/link"))
	caches, err := filepath.Glob(b.root + "/home/.fermata/containers/*/*")
	if must(t, err); len(caches) == 0 {
		t.Fatal("there is no cache to purge")
	}
	for _, dir := range caches {
		must(t, os.RemoveAll(dir))
	}
	run("/opt/link", saved)

	must(t, os.RemoveAll(filepath.Join(b.root, b.bundle, bundled.Dir)))
	b.withHost = true
	run("/opt/link", 0)

	sum := printed[0]
	for i := 1; i <= steps; i++ {
		if sum = fmt.Sprintf("%x", sha256.Sum256([]byte(sum))); len(printed) != steps+1 || printed[i] != fmt.Sprint(i) {
			t.Fatalf("the job has printed %q", printed)
		}
	}
	if got := read(t, b.root, "home", "result"); got != sum+"\n" {
		t.Errorf("the result is %q, want %s", got, sum)
	}
	variables := "\n" + read(t, b.root, "home", "variables")
	for _, trace := range []string{"/opt/", "\nQEMU_", "\nMKE2FS_"} {
		if strings.Contains(variables, trace) {
			t.Errorf("the bundle has left %q in the script's variables:%s", trace, variables)
		}
	}
}
