package daemon

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
)

// lineWriter passes each line of a log on.
type lineWriter chan string

func (w lineWriter) Write(line []byte) (int, error) {
	w <- string(line)
	return len(line), nil
}

func TestWarnAtStart_WaitsForNoCheck(t *testing.T) {
	hung, lines := make(chan struct{}), make(lineWriter, 8)
	defer close(hung)
	stop := warnAtStart(t.Context(), hclog.New(&hclog.LoggerOptions{Output: lines}), []startCheck{
		func(context.Context, *checks) { <-hung },
		func(ctx context.Context, c *checks) { <-ctx.Done(); c.add("cancelled", "", ctx.Err()) },
		func(_ context.Context, c *checks) { c.add("fine", "all"); c.add("broken", "", problem("mend", "torn")) },
	})
	line := <-lines
	for _, want := range []string{"[WARN]", "check=broken", "problem=torn", "remedy=mend"} {
		if !strings.Contains(line, want) {
			t.Errorf("%q lacks %s", line, want)
		}
	}
	if stop(); len(lines) > 0 {
		t.Errorf("also logged: %s", <-lines)
	}
}

// takenPort returns an address at which this process listens, as a daemon does by the time of its checks.
func takenPort(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() }) // nothing was accepted
	return l.Addr().String()
}

// wantLikeCheck compares the start with --check. It must find the same problems, except in the checks named in left.
func wantLikeCheck(t *testing.T, start []startCheck, byCheck []doctor.Check, left ...string) map[string]string {
	t.Helper()
	var c checks
	for _, check := range start {
		check(t.Context(), &c)
	}
	problems := map[string]string{}
	for _, got := range c {
		if got.Status != doctor.OK {
			problems[got.Name] = got.Found
		}
	}
	for _, want := range byCheck {
		made := slices.ContainsFunc(c, func(got doctor.Check) bool { return got.Name == want.Name })
		switch got := problems[want.Name]; {
		case slices.Contains(left, want.Name):
			if got != "" {
				t.Errorf("the start warns of %s: %s", want.Name, got)
			}
		case !made:
			t.Errorf("the start lacks the check %s", want.Name)
		case want.Status == doctor.OK && got != "", want.Status != doctor.OK && got != want.Found:
			t.Errorf("the start finds %q, but --check %+v", got, want)
		}
	}
	return problems
}

// settingsFile writes a configuration file to dir, for which DIR stands in it, and decodes it.
func settingsFile[T config.Agent | config.Coordinator](t *testing.T, dir, text string) (path string, f T) {
	t.Helper()
	path = filepath.Join(dir, "settings.yaml")
	err := os.WriteFile(path, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600)
	if err := errors.Join(err, config.Read(path, &f)); err != nil {
		t.Fatal(err)
	}
	return path, f
}

func TestCoordinatorStartChecks_FindWhatCheckFindsButNotTheOwnPort(t *testing.T) {
	own, _ := coordinatorFor(t, "127.0.0.1")
	dir := filepath.Dir(string(own.Key))
	_, err := repository.Create(t.Context(), repository.Config{Dir: dir + "/repo"})
	if err := errors.Join(err, os.Chmod(string(own.Key), 0o644)); err != nil {
		t.Fatal(err)
	}
	path, f := settingsFile[config.Coordinator](t, dir, "{listen: '"+takenPort(t)+"', web: {listen: '127.0.0.2:0'}, "+
		"certificate: DIR/c.crt, key: DIR/c.key, ca: DIR/ca.crt, repository: DIR/repo, "+
		"etcd: {embedded: DIR/c.crt/etcd}, fence: {command: [DIR/power-off]}}")
	cfg, err := coordinatorConfig(t.Context(), f, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	got := wantLikeCheck(t, coordinatorStartChecks(f, cfg), CheckCoordinator(t.Context(), path), "settings", "addresses")
	delete(got, "file-system") // it depends on TMPDIR
	if len(got) != 4 || !strings.Contains(got["commands"], "power-off") {
		t.Errorf("want problems of certificate, web, etcd and commands: %q", got)
	}
}

func TestAgentStartChecks_FindWhatCheckFindsWithTheAgentsKey(t *testing.T) {
	dir := t.TempDir()
	key, err := seal.NewKey(nil)
	if err == nil {
		_, err = repository.Create(t.Context(), repository.Config{Dir: dir + "/repo", Key: &key})
	}
	if err := errors.Join(err, os.WriteFile(dir+"/key", []byte(key.Text()), 0o600)); err != nil {
		t.Fatal(err)
	}
	path, f := settingsFile[config.Agent](t, dir, "{name: n1, plaintext: true, qemu: /none, "+
		"listen: '"+takenPort(t)+"', fabric_listen: '"+takenPort(t)+"', "+
		"state_dir: DIR/state, memory_dir: DIR/m, memory_mib: 999999999, "+
		"repository: DIR/repo, repository_key_file: DIR/key, allowed_paths: [DIR/none], bridges: {lan: lo}, "+
		"tier: {dir: DIR/key, size_mib: 16}}")
	byCheck := CheckAgent(t.Context(), path)
	cfg, err := agentConfig(f, hclog.NewNullLogger())
	start := agentStartChecks(f, &cfg)
	for range 2 {
		_, loadErr := cfg.RepositoryKey(t.Context())
		err = errors.Join(err, loadErr)
	}
	if err := errors.Join(err, os.Truncate(dir+"/key", 0)); err != nil {
		t.Fatal(err)
	}
	got := wantLikeCheck(t, start, byCheck, "settings", "certificate", "addresses", "qemu", "ptrace")
	for _, name := range []string{"coordinators", "directories", "memory", "tier", "bridges"} {
		if got[name] == "" {
			t.Errorf("no problem of %s in %q", name, got)
		}
	}
}

func TestStartChecks_OnlyThoseOfRepositoryAndTierWaitForTheRepository(t *testing.T) {
	dir, log := t.TempDir(), hclog.NewNullLogger()
	const common = "plaintext: true, listen: '127.0.0.1:0', repository: DIR/repo"
	_, a := settingsFile[config.Agent](t, dir, "{"+common+", tier: {dir: DIR/tier, size_mib: 16}}")
	_, c := settingsFile[config.Coordinator](t, dir, "{"+common+"}")
	agent, agentErr := agentConfig(a, log)
	head, headErr := coordinatorConfig(t.Context(), c, log)
	all := append(agentStartChecks(a, &agent), coordinatorStartChecks(c, head)...)
	_, keyErr := agent.RepositoryKey(t.Context())
	if err := errors.Join(agentErr, headErr, keyErr); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		outcomes := make(chan checks, len(all))
		for _, check := range all {
			go func() {
				var c checks
				check(t.Context(), &c)
				outcomes <- c
			}()
		}
		madeInAnHour := func() (names []string) {
			<-time.After(time.Hour)
			for len(outcomes) > 0 {
				for _, check := range <-outcomes {
					names = append(names, check.Name)
				}
			}
			return slices.Sorted(slices.Values(names))
		}
		if got := madeInAnHour(); slices.Contains(got, "repository") || slices.Contains(got, "tier") {
			t.Errorf("without the repository: %q", got)
		}
		if _, err := repository.Create(t.Context(), head.Repository); err != nil {
			t.Fatal(err)
		}
		want := strings.Fields("file-system file-system locks locks quota quota repository repository tier")
		if got := madeInAnHour(); !slices.Equal(got, want) {
			t.Errorf("with the repository: %q", got)
		}
	})
}
