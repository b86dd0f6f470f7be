package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestReboot_SucceedsOnlyOnEvidence(t *testing.T) {
	resets := func(cause string) func(*api.GuestStatus) {
		return func(g *api.GuestStatus) { g.Resets = &api.GuestResets{Count: 4, LastCause: cause} }
	}
	for name, c := range map[string]struct {
		script, flags string
		then          func(*api.GuestStatus) // once the script has run
		status        int
		says          string
	}{
		"it resets":   {then: resets("guest"), says: "has shut down, and accepts logins again"},
		"it kills us": {script: "kill $$", flags: "--wait=false", then: resets("guest"), says: "and is booting"},
		"it uses kexec": { // so cat prints another boot ID
			script: `printf '#!/bin/sh\necho new' >"${0%/*}/cat"; chmod +x "${0%/*}/cat"`, says: "has shut down",
		},
		"it ignores us": {flags: "--timeout 3s", status: 12, says: "no sign of a new boot after 3s"},
		"it refuses":    {script: "echo inhibited >&2; exit 1", status: 2, says: "status 1: inhibited; --force"},
		"it is struck":  {then: resets("host"), status: 11, says: "before its shutdown had ended"},
		"a rollback": {
			then: func(g *api.GuestStatus) { resets("guest")(g); g.Epoch++ }, status: 11, says: "rolled back meanwhile",
		},
		"it powers off": {
			then: func(g *api.GuestStatus) { g.State = api.GuestState_GUEST_STATE_DEAD }, status: 11, says: "does not run",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, guests := operatortest.WithGuests(t)
			s.Edit = func(cluster *api.Cluster) {
				cluster.SpecYaml = []byte(demoWithLogins)
				cluster.Guests[1].Resets = &api.GuestResets{Count: 3, LastCause: "guest"}
				if _, err := os.Stat(guests.Home("a") + "/asked"); err == nil && c.then != nil {
					c.then(cluster.Guests[1])
				}
			}
			// The guest runs on this machine, whose own reboot it must not find.
			ours := putFile(t, guests.Bin(), "reboot", "#!/bin/sh\n: >~/asked\n"+c.script+"\n")
			if found := succeeds(t, s, "exec", "demo/a", "--", "sh", "-c", "command -v reboot"); found != ours+"\n" {
				t.Fatalf("the guest would run %s", found)
			}
			r := fermata(t, s, append([]string{"reboot", "demo/a"}, strings.Fields(c.flags)...)...)
			if r.status != c.status || !strings.Contains(r.stdout+r.stderr, c.says) || harmOf(s) != "" {
				t.Errorf("%+v after the requests %q; want %d and %q", r, harmOf(s), c.status, c.says)
			}
			if !slices.ContainsFunc(s.Requests(), func(m proto.Message) bool { _, is := m.(*api.InjectRequest); return is }) {
				t.Error("nobody has asked the node whether the guest can boot again")
			}
		})
	}
}

func TestReboot_ForcesOnlyGuestsThatAreOurs(t *testing.T) {
	for _, c := range []struct {
		guest         string
		edit          func(*api.Cluster)
		status        int
		says, changes string
	}{
		{"demo/a", func(*api.Cluster) {}, 0, "", "reset"},
		{"demo", nil, 2, "name one guest", ""},
		{"demo/c", func(*api.Cluster) {}, 3, "no guest c", ""},
		{"demo/b", func(*api.Cluster) {}, 2, "it does not run: it powered itself off", ""},
		{"demo/a", func(c *api.Cluster) { c.Guests[1].Adopted = true }, 2, "adopted", ""},
		{"demo/a", func(c *api.Cluster) { c.Job = &api.Job{Id: "7"} }, 2, "batch job", ""},
	} {
		s := operatortest.New(t)
		s.Edit = func(cluster *api.Cluster) { cluster.SpecYaml = []byte(demoWithLogins); c.edit(cluster) }
		if _, err := asked(t, s, "n\n", "reboot", c.guest, "--force"); c.status == 0 && fault.ClassOf(err) != fault.Aborted {
			t.Errorf("without a confirmation: %v", err)
		}
		wantEnd(t, fermata(t, s, "reboot", c.guest, "--force", "--wait=false"), c.status, c.says)
		if got := harmOf(s); got != c.changes {
			t.Errorf("reboot %s has sent %q, want %q", c.guest, got, c.changes)
		}
	}
}
