package compat

import (
	"bytes"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// releases are the commits with which this version can share a site, the last release first.
var releases = []string{"7b2673fe", "78b78aa6", "32f69e7"}

// since returns a release and those after it.
func since(release string) []string { return releases[:slices.Index(releases, release)+1] }

// against runs a check against each of some releases.
func against(t *testing.T, commits []string, check func(t *testing.T, release string)) {
	t.Parallel()
	for _, commit := range commits {
		t.Run(commit, func(t *testing.T) { check(t, commit) })
	}
}

// TestLong_LastRelease makes the checks that compile the last release. CI runs it for every commit. It takes about 2
// minutes.
func TestLong_LastRelease(t *testing.T) {
	for name, check := range map[string]func(*testing.T, string){
		"names": checkGoNames, "commands": checkCommands, "keys": checkKeys, "drain": checkDrain, "plans": checkPlans,
		"cache": checkCache,
	} {
		t.Run(name, func(t *testing.T) { against(t, releases[:1], check) })
	}
}

// TestLong_EarlierReleases makes the checks that compile a release for those before the last. It takes about 10
// minutes.
func TestLong_EarlierReleases(t *testing.T) {
	for name, check := range map[string]func(*testing.T, string){
		"names": checkGoNames, "commands": checkCommands, "keys": checkKeys, "upgrade": checkUpgrade, "drain": checkDrain,
		"retention": checkRetention,
	} {
		t.Run(name, func(t *testing.T) { against(t, releases[1:], check) })
	}
	t.Run("plans", func(t *testing.T) { against(t, since("78b78aa6")[1:], checkPlans) })
}

// top is the top of this source tree.
const top = "../.."

// needHistory declares a test that reads or builds an earlier commit. Such tests run side by side, because the
// upgrade mostly waits for its guests.
func needHistory(t *testing.T, tiers ...mustrun.Tier) {
	t.Helper()
	if testing.Short() {
		t.Skip("builds an earlier release")
	}
	mustrun.Need(t, append(tiers, mustrun.Tools)...)
	t.Parallel()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// output runs a program in dir, and returns its standard output.
func output(t *testing.T, dir, program string, args ...string) []byte {
	t.Helper()
	var complaints bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Stderr = dir, &complaints
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, &complaints)
	}
	return out
}

// sourceOf unpacks a commit into a temporary directory.
func sourceOf(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	must(t, release.Unpack(t.Context(), commit, dir))
	return dir
}

// building is held while a program is built.
var building sync.Mutex

// binaryOf returns the program of a commit, and builds it unless build/compat has it.
func binaryOf(t *testing.T, commit string) string {
	t.Helper()
	building.Lock()
	defer building.Unlock()
	path, err := release.Binary(t.Context(), commit)
	must(t, err)
	return path
}

// currentBinary builds the program of this source tree.
func currentBinary(t *testing.T) string {
	t.Helper()
	building.Lock() // the later builds come from the cache
	defer building.Unlock()
	path := filepath.Join(t.TempDir(), "fermata")
	must(t, labrun.Build(t.Context(), path))
	return path
}

// facts are statements about an interface that programs rely on, such as "checkpoint has --label".
type facts map[string]bool

// wantKept fails the test for each fact of the release that does not hold any more.
func wantKept(t *testing.T, before, after facts) {
	t.Helper()
	if len(before) == 0 {
		t.Fatal("found nothing in the release to compare with")
	}
	for _, fact := range slices.Sorted(maps.Keys(before)) {
		if !after[fact] {
			t.Errorf("only in the release: %s", fact)
		}
	}
	t.Logf("compared %d facts", len(before))
}
