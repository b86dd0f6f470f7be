package main

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
)

// demoWithLogins is a specification whose guests are those of operatortest.
const demoWithLogins = `{name: demo, networks: [{name: lan, gateway: true}],
  defaults: {memory: 1GiB, disks: [{name: d, image: i}], nics: [{network: lan}], cloud_init: {user: root}},
  guests: [{name: a}, {name: b}]}`

func putFile(t *testing.T, dir, name, content string) string {
	t.Helper()
	noErr(t, os.MkdirAll(dir, 0o700))
	path := filepath.Join(dir, name)
	noErr(t, os.WriteFile(path+".new", []byte(content), 0o700))
	noErr(t, os.Rename(path+".new", path))
	return path
}

func TestUp_WaitsForCloudInitOnlyOnRequest(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	file := putFile(t, t.TempDir(), "demo.yaml", demoWithLogins)
	putFile(t, guests.Bin(), "cloud-init", "")
	putFile(t, guests.CloudInit("a"), "status.json", "")
	putFile(t, guests.CloudInit("b"), "disabled", "")
	ends := func(result string) { putFile(t, guests.CloudInit("a"), "result.json", result) }

	const waitOn = "use fermata cluster wait demo/a --cloud-init\n"
	wantEnd(t, fermata(t, s, "up", "-f", file), 0, "still running at the login; to wait for its end, "+waitOn)
	wantEnd(t, fermata(t, s, "up", "-f", file, "--wait-cloud-init", "--timeout", "2s"), 12, "--cloud-init\n")

	_, end := begin(t, asProcess(t, s, "cluster", "wait", "demo", "--cloud-init"))
	ends(`{"v1": {"errors": ["('scripts-user', RuntimeError('1 failures'))"]}}`)
	const cause = "guest a: cloud-init has failed: ('scripts-user', RuntimeError('1 failures')); see fermata exec"
	wantEnd(t, end(), 2, cause)
	wantEnd(t, fermata(t, s, "up", "-f", file, "--wait-cloud-init"), 2, "it keeps running, but: "+cause)
	wantEnd(t, fermata(t, s, "up", "-f", file), 0, "warning: "+cause)

	for result, want := range map[string]string{
		`{"v1": {"errors": ["[Errno 28] No space left on device"]}}`: "up --disk-size", "": "is not readable",
	} {
		ends(result)
		wantEnd(t, fermata(t, s, "cluster", "wait", "demo/a", "--cloud-init"), 2, want)
	}
	ends(`{"v1": {"errors": []}}`)
	wantEnd(t, fermata(t, s, "up", "-f", file, "--wait-cloud-init"), 0, "demo/a is ready")
}

func TestWait_ForCloudInitOutlastsALostConnection(t *testing.T) {
	s, guests := operatortest.WithGuests(t)
	putFile(t, guests.Bin(), "cloud-init", "")
	putFile(t, guests.CloudInit("a"), "status.json", "")
	// The first sleep kills its script, as a shutdown does.
	putFile(t, guests.Bin(), "sleep", "#!/bin/sh\nmkdir ~/killed && kill $PPID || : >~/waits; exec /bin/sleep \"$@\"\n")
	_, end := begin(t, asProcess(t, s, "cluster", "wait", "demo/a", "--cloud-init"))
	for range 2 {
		waittest.Until(t, time.Minute, "the command waits", func() bool {
			return os.Remove(guests.Home("a")+"/waits") == nil
		})
		guests.RollBack()
	}
	putFile(t, guests.CloudInit("a"), "result.json", `{"v1": {"errors": []}}`)
	wantEnd(t, end(), 0, "")
}

func TestWait_TellsASlowGuestFromASilentOne(t *testing.T) {
	var n atomic.Uint64
	for want, prepare := range map[string]func(*operatortest.Server){
		"its console has been silent for 2s; its image needs cloud-init and sshd": func(*operatortest.Server) {},
		"its console has grown in the last 2s, so it may only be slow": func(s *operatortest.Server) {
			s.Prints = func() string { return strings.Repeat(".", int(n.Add(1))) }
		},
		"so it may crash at each boot": func(s *operatortest.Server) {
			s.Edit = func(c *api.Cluster) { c.Guests[1].Resets = &api.GuestResets{Count: n.Add(1)} }
		},
	} {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			s, guests := operatortest.WithGuests(t)
			prepare(s)
			guests.Refuse("a", 1000)
			r := fermata(t, s, "cluster", "wait", "demo/a", "--timeout", "4s")
			wantEnd(t, r, 12, want)
			wantEnd(t, r, 12, "wait on with fermata cluster wait demo/a\n")
		})
	}
}
