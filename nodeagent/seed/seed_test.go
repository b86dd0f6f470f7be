package seed

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"mime"
	"mime/multipart"
	"net/mail"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/login"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// partsOf returns the texts in a MIME archive.
func partsOf(t *testing.T, archive []byte) (texts []string) {
	t.Helper()
	message, err := mail.ReadMessage(bytes.NewReader(archive))
	check(t, err)
	_, params, err := mime.ParseMediaType(message.Header.Get("Content-Type"))
	check(t, err)
	for r := multipart.NewReader(message.Body, params["boundary"]); ; {
		part, err := r.NextPart()
		if errors.Is(err, io.EOF) {
			return texts
		}
		check(t, err)
		text, err := io.ReadAll(base64.NewDecoder(base64.StdEncoding, part))
		check(t, err)
		texts = append(texts, string(text))
	}
}

func TestWrite(t *testing.T) {
	const script = "#!/bin/sh\necho 'grüß \"dich\"' ${HOME}\n"
	guest := &api.GuestSpec{
		Name:      "007",
		Nics:      []*api.NICSpec{{Name: "mpi", Mac: "02:00:00:00:00:01"}, {Name: "lan", Mac: "02:00:00:00:00:02"}},
		CloudInit: &api.CloudInit{SshKeys: []string{"ssh-ed25519 own"}, UserData: script, DhcpCards: []string{"lan"}},
	}
	keys := login.Keys{User: "alice", Secret: login.NewSecret()}
	path := filepath.Join(t.TempDir(), "seed")
	check(t, Write(path, "sim", guest, keys))
	read := func(name string) []byte {
		content, err := ReadFile(path, name)
		check(t, err)
		return content
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("others can read the keys: %v, %v", info, err)
	}
	if !bytes.Equal(read(login.SeedFile), keys.Marshal()) {
		t.Error("the seed has other keys")
	}
	if meta := string(read("meta-data")); !strings.Contains(meta, `"local-hostname":"007"`) {
		t.Errorf("meta-data: %s", meta)
	}
	var n network
	check(t, json.Unmarshal(read("network-config"), &n))
	if len(n.Cards) != 2 || n.Cards[0].Subnets[0].Type != "manual" || n.Cards[1].Subnets[0].Type != "dhcp4" {
		t.Errorf("network: %+v", n)
	}
	parts := partsOf(t, read("user-data"))
	if len(parts) != 4 || parts[2] != script {
		t.Fatalf("%d parts: %.80q", len(parts), parts)
	}
	var u user
	c := config{Users: []any{new(string), &u}}
	check(t, json.Unmarshal([]byte(strings.TrimPrefix(parts[3], "#cloud-config\n")), &c))
	want := []string{keys.ClientPublic() + clusterMark, "ssh-ed25519 own" + givenMark}
	if u.Name != "alice" || !slices.Equal(u.Keys, want) || !slices.Equal(c.Keys, want[:1]) {
		t.Errorf("user %+v, keys of root %q", u, c.Keys)
	}
	if _, err := ReadFile(path, "vendor-data"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("missing file: %v", err)
	}
}

func TestWrite_NeedsNoTemporaryDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", filepath.Join(dir, "missing"))
	guest := &api.GuestSpec{Name: "g1", CloudInit: &api.CloudInit{}}
	check(t, Write(filepath.Join(dir, "seed"), "sim", guest, login.Keys{User: "root", Secret: login.NewSecret()}))
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("the directory has %v, %v", left, err)
	}
}

func TestImageOf_KeepsFilesOfEverySize(t *testing.T) {
	files := map[string][]byte{}
	for i, size := range []int{0, 1, sectorBytes - 1, sectorBytes, sectorBytes + 1, 100_000} {
		name := byte('a' + i)
		files[string(name)] = bytes.Repeat([]byte{name}, size)
	}
	image, err := imageOf(files)
	check(t, err)
	path := filepath.Join(t.TempDir(), "seed")
	check(t, os.WriteFile(path, image, 0o600))
	for name, want := range files {
		if got, err := ReadFile(path, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s has %d bytes, %v; want %d", name, len(got), err, len(want))
		}
	}
}

func TestUserData_HasThePartsOfAnArchive(t *testing.T) {
	const own = "\nContent-Type: multipart/mixed; boundary=b\n\n--b\nContent-Type: text/cloud-config\n" +
		"Merge-Type: list()\n\na: ü\n--b\n\n\n#!/bin/sh\n--b--\n"
	archive, err := userData(&api.CloudInit{UserData: own}, login.Keys{User: "root", Secret: login.NewSecret()}, nil)
	check(t, err)
	parts := partsOf(t, archive)
	if !slices.Equal(parts[2:len(parts)-1], []string{"a: ü", "#!/bin/sh"}) ||
		!bytes.Contains(archive, []byte("Content-Type: text/cloud-config\r\nMerge-Type: list()\r\n")) {
		t.Errorf("parts %.80q in\n%.80s", parts, bytes.Split(archive, []byte("\n")))
	}
}

// A cluster that boots from the saved disk of its namesake must get its own keys.
func TestInstanceID_ChangesWithTheKeys(t *testing.T) {
	id := func() string { return instanceID("sim", "g1", login.Keys{User: "root", Secret: login.NewSecret()}) }
	if first := id(); first == id() {
		t.Errorf("two clusters have the ID %s", first)
	}
}
