package cache_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/container/cache"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// asUser makes the test's program open a cache, and print what Check and Open say.
const asUser = "FERMATA_TEST_CACHE"

func TestMain(m *testing.M) {
	if shared := os.Getenv(asUser); shared != "" {
		checked := cache.Check(shared, cache.NoAncestor)
		_, err := cache.Open(shared, cache.NoAncestor)
		if (checked == nil) != (err == nil) || err != nil && fault.ClassOf(err) != fault.Denied {
			os.Exit(2)
		} else if err != nil {
			_, _ = os.Stdout.WriteString(err.Error())
		}
		return
	}
	m.Run()
}

func TestOpen_RefusesWhatOthersCouldChange(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	top, err := os.MkdirTemp("", "cache") // others cannot reach that of the test
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(top)) })
	self, err := os.ReadFile("/proc/self/exe")
	must(t, errors.Join(err, os.Chmod(top, 0o755), os.WriteFile(top+"/test", self, 0o755)))
	// The cache is a/c, and the user is 4711.
	for spoil, want := range map[string]string{
		"": "",
		"chmod 755 a/c; install -d -m 700 -o 4711 a/c/4711": "",
		"chmod 1777 a; mv a/c real; ln -s ../real a/c":      "",
		"chown 4711 a a/c":                             "",
		"chmod 755 a/c":                                "install -d -m 700 -o 4711 D/a/c/4711",
		"install -d -m 700 -o 4712 a/c/4711":           "but belongs to user 4712; root can move it away",
		"ln -s / a/c/4711":                             "but belongs to user root (0)",
		"install -d -m 750 -o 4711 a/c/4711":           "give it the mode 700",
		"install -o 4711 /dev/null a/c/4711":           "is no directory",
		"chmod 777 a/c":                                "other users can write to D/a/c,",
		"chmod 775 a":                                  "other users can write to D/a,",
		"chown 4712 a":                                 "user 4712 owns D/a,",
		"mkdir -m 777 b; mv a/c b; ln -s $PWD/b/c a/c": "other users can write to D/b,",
		"chmod 1777 a; mv a/c real; ln -s ../real a/c; chown -h 4712 a/c": "user 4712 owns D/a/c,",
	} {
		dir, err := os.MkdirTemp(top, "")
		must(t, err)
		must(t, exec.CommandContext(t.Context(), "sh", "-ec",
			`cd "$0"; chmod 755 .; mkdir -m 755 a; mkdir -m 1777 a/c; `+spoil, dir).Run())
		cmd := exec.CommandContext(t.Context(), top+"/test")
		cmd.Env = []string{asUser + "=" + dir + "/a/c"}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 4711, Gid: 4711}}
		said, err := cmd.Output()
		got := strings.ReplaceAll(string(said), dir, "D")
		if err != nil || !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("after %q: %q, %v; want %q", spoil, got, err, want)
		}
	}
}

func TestCheck_TellsRootOfAUserWhoIsBlocked(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	shared := t.TempDir()
	taken := filepath.Join(shared, "4711")
	must(t, errors.Join(os.Mkdir(taken, 0o700), os.Chown(taken, 4711, 0), cache.Check(shared, cache.NoAncestor)))
	must(t, os.Chown(taken, 4712, 0))
	err := cache.Check(shared, cache.NoAncestor)
	if err == nil || !strings.Contains(fault.HintOf(err), "FERMATA_CONTAINER_CACHE") {
		t.Error(err)
	}
}

func TestOpen_TakesALabInTheHomeOfAnotherUser(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	home := t.TempDir()
	must(t, errors.Join(os.Mkdir(home+"/c", 0o755), os.Chown(home, 4711, 0), cache.Check(home+"/c", cache.Ancestors)))
	must(t, os.Chown(home+"/c", 4711, 0))
	if _, err := cache.Open(home+"/c", cache.Ancestors); fault.ClassOf(err) != fault.Denied {
		t.Errorf("that user's own: %v", err)
	}
}
