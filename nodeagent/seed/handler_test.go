package seed

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"fermata/internal/userdata"
	"fermata/protocol/api"
	"fermata/protocol/login"
	"fermata/protocol/mustrun"
)

// These tests run the handler's steps on a directory. experiments/tutorial runs it inside cloud-init.

// tree has the contents of files by their absolute paths in a guest.
type tree map[string]string

const passwd = "root:x:0:0::/root:/bin/sh\nbob:x:1000:1000::/srv/bob:/bin/sh\n"

// boot is a guest's disk and seed.
type boot struct {
	root    string
	keys    login.Keys
	archive []byte
}

func newBoot(t *testing.T, user string, files tree, given ...string) boot {
	t.Helper()
	mustrun.Need(t, mustrun.Tools)
	b := boot{root: t.TempDir(), keys: login.Keys{User: user, Secret: login.NewSecret()}}
	for path, content := range files {
		check(t, os.MkdirAll(filepath.Dir(b.root+path), 0o700))
		check(t, os.WriteFile(b.root+path, []byte(content), 0o700))
	}
	var err error
	b.archive, err = userData(&api.CloudInit{SshKeys: given}, b.keys, []netip.Addr{netip.MustParseAddr("10.77.0.1")})
	check(t, err)
	return b
}

func mapping(t *testing.T, text string) (m map[string]any) {
	t.Helper()
	check(t, yaml.Unmarshal([]byte(text), &m))
	return m
}

// run merges the seed's config into the operator's as its merge_how says, and runs the handler. It returns the
// resulting config and the warnings.
func (b boot) run(t *testing.T, own string) (map[string]any, string) {
	t.Helper()
	parts := partsOf(t, b.archive)
	merged := mapping(t, parts[2])
	for key, value := range mapping(t, own) {
		theirs, isList := value.([]any)
		if ours, _ := merged[key].([]any); isList {
			value = append(theirs, ours...)
		}
		merged[key] = value
	}
	input, err := json.Marshal([]any{json.RawMessage(parts[1]), merged})
	check(t, err)
	var warnings strings.Builder
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "testdata/drive.py", b.root)
	cmd.Env, cmd.Stdin, cmd.Stderr = append(os.Environ(), "PYTHONPATH=."), bytes.NewReader(input), &warnings
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, &warnings)
	}
	return mapping(t, string(out)), warnings.String()
}

func (b boot) files(t *testing.T) tree {
	t.Helper()
	files := tree{}
	check(t, filepath.WalkDir(b.root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || d.Name() == "fermata-forgotten" {
			return err
		}
		content, err := os.ReadFile(path)
		files[strings.TrimPrefix(path, b.root)] = string(content)
		return err
	}))
	return files
}

func TestHandler_FitsTheUserToUserDataAndImage(t *testing.T) {
	// In want, KEY is the cluster's key, KEYS the name of a list of keys, and OURS what the seed says of its user.
	for _, c := range []struct {
		user, own, want string
		files           tree
	}{
		{user: "root", want: "{users: null, KEYS: [KEY]}"},
		{user: "root", own: "{disable_root: true, KEYS: [k]}", want: "{KEYS: [k]}"},
		{user: "root", own: "disable_root: true", want: "KEYS: null"},
		{user: "al", want: "users: [default, {OURS}]"},
		{user: "al", files: tree{"/bin/bash": ""}, want: "users: [default, {OURS, shell: /bin/bash}]"},
		{user: "adm", files: tree{"/etc/group": "adm:x:4:\n"}, want: "users: [default, {OURS, primary_group: adm}]"},
		{user: "al", own: "groups: [x, {al: [root]}]", want: "users: [default, {OURS, primary_group: al}]"},
		{user: "al", own: "groups: [{x: [al]}]", want: "users: [default, {OURS}]"},
		{
			user: "al", own: "users: [{name: al, KEYS: [k]}, {name: x, KEYS: [k]}]",
			want: "users: [{name: al, KEYS: [k, KEY]}, {name: x, KEYS: [k]}, {OURS}]",
		},
		{
			user: "al", own: "users: {al: {ssh-authorized-keys: k}, x: false}",
			want: "users: [{name: al, KEYS: [k, KEY]}, {OURS}]",
		},
		{user: "al", own: "users: default, x", want: "users: [default, x, {OURS}]"},
		{user: "debian", own: "users: [{KEYS: [k]}]", want: "users: [{KEYS: [k, KEY]}, {OURS}]"},
		{user: "debian", own: "password: x", want: "chpasswd: {expire: false}"},
		{user: "debian", own: "{password: x, chpasswd: {expire: true}}", want: "chpasswd: {expire: true}"},
		{user: "al", own: "password: x", want: "chpasswd: null"},
		{user: "al", own: "user: {name: al, KEYS: [k]}", want: "user: {name: al, KEYS: [k, KEY]}"},
	} {
		b := newBoot(t, c.user, c.files)
		spell := strings.NewReplacer("KEYS", "ssh_authorized_keys", "KEY", `"`+b.keys.ClientPublic()+clusterMark+`"`)
		ours := "name: " + c.user + ", sudo: 'ALL=(ALL) NOPASSWD:ALL', KEYS: [KEY]"
		got, warnings := b.run(t, spell.Replace(c.own))
		for key, want := range mapping(t, spell.Replace(strings.Replace(c.want, "OURS", ours, 1))) {
			if diff := cmp.Diff(want, got[key]) + warnings; diff != "" {
				t.Errorf("%s with %q: %s (-want +got):\n%s", c.user, c.own, key, diff)
			}
		}
	}
}

func TestHandler_PutsThePrivateKeyIntoTheRealHome(t *testing.T) {
	for user, home := range map[string]string{"bob": "/srv/bob", "al": "/opt/al", "eve": "/home/eve"} {
		got, _ := newBoot(t, user, tree{"/etc/passwd": passwd}).run(t, "users: [{name: al, homedir: /opt/al}]")
		files := got["write_files"].([]any)
		if path := files[len(files)-1].(map[string]any)["path"]; path != home+"/.ssh/id_ed25519" {
			t.Errorf("the key of %s goes to %s", user, path)
		}
	}
}

func TestHandler_NamesAnOwnHostKey(t *testing.T) {
	own := fmt.Sprintf("ssh_keys: {ed25519_private: %q}", login.Keys{Secret: login.NewSecret()}.HostPrivate())
	if _, warnings := newBoot(t, "root", nil).run(t, own); !strings.Contains(warnings, "replaces the cluster's host key") {
		t.Errorf("warnings: %q", warnings)
	}
}

// unmarkedSeed returns user data as released versions have written it.
func unmarkedSeed(t *testing.T, keys login.Keys, given string) string {
	t.Helper()
	archive, err := archiveOf([]userdata.Part{{Body: fmt.Sprintf("#cloud-config\n"+
		`{"users":[{"name":"root","ssh_authorized_keys":[%q,%q]}],`+
		`"write_files":[{"path":"/root/.ssh/id_ed25519","content":%q}]}`, keys.ClientPublic(), given, keys.ClientPrivate())}})
	check(t, err)
	return string(archive)
}

func TestHandler_RemovesOnlyTheKeysOfEarlierClusters(t *testing.T) {
	const record, mine, given = "/var/lib/cloud/instances/old/user-data.txt", "ssh-rsa AAAA me\n", "ssh-rsa BBBB you"
	earlier := newBoot(t, "bob", nil, given)
	old, other := earlier.keys, login.Keys{Secret: login.NewSecret()}
	kept := tree{
		"/etc/passwd": passwd, "/etc/ssh/sshd_config": "AuthorizedKeysFile .ssh/authorized_keys /etc/keys/%u\n",
		"/root/.ssh/authorized_keys": mine + other.ClientPublic() + "\n", "/etc/keys/bob": mine,
		"/etc/ssh/ssh_known_hosts": "head " + mine, "/home/eve/.ssh/id_ed25519": string(other.ClientPrivate()),
		"/var/lib/cloud/instances/iid/user-data.txt": "#cloud-config\n",
		"/var/lib/cloud/instances/now/user-data.txt": string(earlier.archive),
	}
	for name, c := range map[string]struct{ mark, given, record string }{
		"marked":            {clusterMark, given + givenMark + "\n", string(earlier.archive)},
		"marked, cleaned":   {clusterMark, given + givenMark + "\n", ""},
		"unmarked":          {"", given + "\n", unmarkedSeed(t, old, given)},
		"unmarked, cleaned": {},
	} {
		files := maps.Clone(kept)
		files["/root/.ssh/authorized_keys"] += old.ClientPublic() + c.mark + "\n"
		files["/etc/keys/bob"] += "no-pty " + old.ClientPublic() + " copied\n" + c.given
		files["/etc/ssh/ssh_known_hosts"] += "* " + old.HostPublic() + c.mark + "\n"
		files["/root/.ssh/id_ed25519"] = string(old.ClientPrivate())
		files["/srv/bob/.ssh/id_ed25519"] = string(old.ClientPrivate())
		if c.record != "" {
			files[record] = c.record
		}
		b := newBoot(t, "root", files)
		_, warnings := b.run(t, "")
		if diff := cmp.Diff(kept, b.files(t)) + warnings; diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestHandler_KeepsItsOwnKeysAtAReboot(t *testing.T) {
	b := newBoot(t, "root", tree{"/etc/passwd": passwd}, "ssh-rsa BBBB you")
	var c config
	check(t, json.Unmarshal([]byte(strings.TrimPrefix(partsOf(t, b.archive)[2], "#cloud-config\n")), &c))
	for _, f := range c.Files {
		check(t, os.MkdirAll(filepath.Dir(b.root+f.Path), 0o700))
		check(t, os.WriteFile(b.root+f.Path, []byte(f.Content), 0o600))
	}
	before := b.files(t)
	_, warnings := b.run(t, "")
	if diff := cmp.Diff(before, b.files(t)) + warnings; diff != "" {
		t.Errorf("(-before +after):\n%s", diff)
	}
}

func TestHandler_KeepsKeysThatWereAddedBeforeAReboot(t *testing.T) {
	const path = "/root/.ssh/authorized_keys"
	b := newBoot(t, "root", tree{"/etc/passwd": passwd, path: ""})
	b.run(t, "")
	added := login.Keys{Secret: login.NewSecret()}.ClientPublic() + clusterMark + "\n"
	check(t, os.WriteFile(b.root+path, []byte(added), 0o600))
	if b.run(t, ""); b.files(t)[path] != added {
		t.Errorf("the file has %q", b.files(t)[path])
	}
}

func TestHandler_ExemptsTheGatewayOnlyIfSSHDKnowsHow(t *testing.T) {
	mustrun.Need(t, mustrun.SSH)
	const path, option = "/etc/ssh/sshd_config.d/99-fermata.conf", "PerSourcePenaltyExemptList 10.77.0.1"
	sshd, err := exec.LookPath("sshd")
	check(t, err)
	said, _ := exec.CommandContext(t.Context(), sshd, "-t", "-f", os.DevNull, "-o", option).CombinedOutput()
	for program, knows := range map[string]bool{
		"exec " + sshd + ` "$@"`: !bytes.Contains(said, []byte("Bad configuration option")),
		"exit 0":                 true, // a machine has only one of the two kinds
		"exit 1":                 false,
	} {
		b := newBoot(t, "root", tree{"/usr/sbin/sshd": "#!/bin/sh\n" + program, path: "of the saved image\n"})
		b.run(t, "")
		if got, exists := b.files(t)[path]; exists != knows || knows && got != option+"\n" {
			t.Errorf("with %s, the file has %q", program, got)
		}
	}
}
