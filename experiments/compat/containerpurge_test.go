package compat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
)

// TestLong_PurgeOfTheContainerCache has a cluster of a release, and one of this version, run by the release's daemons.
// It takes about 1 minute.
func TestLong_PurgeOfTheContainerCache(t *testing.T) {
	against(t, withContainers[:1], checkPurgedCache)
}

func checkPurgedCache(t *testing.T, commit string) {
	j := newContainerJob(t, commit)
	s, image := j.site, j.path("service")
	must(t, containers.Write(t.Context(), image, v1.Config{Cmd: []string{"sleep", "1d"}},
		writeTree(t, t.TempDir(), map[string]string{"data": "the image"})))
	s.env = []string{"FERMATA_CONTAINER_CACHE=" + s.path("cache"), "FERMATA_CONTAINER_KERNEL=" + s.path("vmlinuz")}
	ids := map[string]string{}
	for _, c := range [][2]string{{"old", j.old}, {"new", j.current}} {
		s.cli = c[1]
		s.do("up", c[0], "--container", image, "--memory", "160MiB", "--accel", "tcg")
		ids[c[0]] = s.checkpoint(c[0])
		s.do("cluster", "stop", c[0], "-y")
	}
	purge := func() { must(t, os.RemoveAll(filepath.Join(s.path("cache"), "0"))) }
	refused := func(says string, args ...string) {
		t.Helper()
		if a := s.try(args...); a.status == 0 || !strings.Contains(string(a.stderr), says) {
			t.Errorf("%q: status %d and %s, want %q", args, a.status, a.stderr, says)
		}
	}
	purge()
	s.do("container", "refill", ids["new"])
	s.do("restart", "new")
	s.do("down", "new", "-y")

	purge()
	s.run(map[string]string{head: j.current, node1: j.current, node2: j.current})
	refused("`fermata container refill "+ids["old"]+" --from SOURCE`", "restart", "old")
	refused("name it with --from", "container", "refill", "old")
	s.do("container", "refill", "old", "--from", image)
	s.do("restart", "old", "--dry-run")
	s.do("cluster", "start", "old")
	s.do("cluster", "wait", "old")
	if got := s.do("exec", "old/g1", "--", "cat /data"); string(got) != "the image" {
		t.Errorf("the guest has %q", got)
	}
	s.do("down", "old", "-y")
}
