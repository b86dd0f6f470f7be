package main

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"fermata/cmd/internal/operatortest"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func TestUp_RefusesMistakesWithoutACall(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"private": "-----BEGIN OPENSSH PRIVATE KEY-----\nhidden\n", "cut.pub": "ssh-ed25519 AAAAC3Nza\n", "empty": "# none\n",
		"bare.yaml": "packages: [git]\n", "large": "#!" + strings.Repeat("x", 1<<16), "latin": "#!/bin/sh\n# caf\xe9\n",
		"host.yaml": "#cloud-config\nssh_keys: {ed25519_private: hidden}\n",
		"shut.yaml": "{name: sim, guests: [{name: a, memory: 1GiB, disks: [{name: d, image: i}]}]}",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]string{
		"sim":                                          "give CLUSTER and --image",
		"Sim_1 --image i":                              "CLUSTER: ",
		"Sim_1 -f D/shut.yaml":                         "Sim_1",
		"sim --image i --container c":                  "cannot be combined with --container",
		"sim --container c sleep 1":                    "put -- before a command",
		"sim --container c --":                         "COMMAND is missing",
		"sim --container c --memory 64MiB":             "--memory: a container needs",
		"sim --container c --disk-size 1MiB":           "--disk-size: ",
		"sim --image i.qcow2":                          "--image: ",
		"sim --image i --count 0":                      "--count: ",
		"sim --image i --memory 4GB":                   "--memory: ",
		"sim --image i --disk-size 1":                  "--disk-size: ",
		"sim --image i --firmware efi":                 "not one of auto, bios, uefi",
		"sim --image i --cpu max":                      "--cpu: ",
		"sim --image i --cpu x86-64-v3":                "is a level, not a model; --cpu host",
		"sim --image i --wait-cloud-init --wait=false": "cannot be combined with --wait=false",
		"-f D/shut.yaml --wait-cloud-init":             "needs guests with cloud_init",
		"sim --image i --timeout 0s":                   "--timeout",
		"sim -f D/bare.yaml --count 2":                 "--count cannot be combined with --file",
		"sim --image i --ssh-key D/private":            "is a private key",
		"sim --image i --ssh-key D/cut.pub":            "--ssh-key: is not a public key",
		"sim --image i --ssh-key D/empty":              "holds no key",
		"sim --image i --ssh-key D/missing":            "no such file",
		"sim --image i --user-data D/bare.yaml":        "--user-data: cloud-init would ignore it",
		"sim --image i --user-data D/large":            "more than 65536 bytes",
		"sim --image i --user-data D/latin":            "is not text in UTF-8",
		"sim --image i --user-data D/host.yaml":        "would replace the cluster's host key",
	} {
		server := operatortest.New(t)
		args := append([]string{"up"}, strings.Fields(line)...)
		for i := range args {
			args[i] = strings.Replace(args[i], "D/", dir+"/", 1)
		}
		r := fermata(t, server, args...)
		if r.status == 0 || !strings.Contains(r.stderr, want) || strings.Contains(r.stderr, "hidden") ||
			len(server.Requests()) > 0 {
			t.Errorf("%s: status %d, %q; want %q", line, r.status, r.stderr, want)
		}
	}
}

func TestUp_ReadsUserDataAsEditorsWriteIt(t *testing.T) {
	text := "\n#!/bin/sh\necho grüß\u00a0: dich\n" + strings.Repeat("# more than half of the limit\n", 2000)
	windows := "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")
	wide, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(windows)))
	noErr(t, err)
	for name, c := range map[string][2]string{
		"UTF-8": {windows, text}, "UTF-16": {string(wide), text}, "a tab": {"\t#!/bin/sh\n", "#!/bin/sh\n"},
	} {
		server, file := operatortest.New(t), filepath.Join(t.TempDir(), "data")
		noErr(t, os.WriteFile(file, []byte(c[0]), 0o600))
		wantEnd(t, fermata(t, server, "up", "demo", "--image", "i", "--user-data", file, "--wait=false"), 0, "")
		if t.Failed() {
			return
		}
		s, _, err := spec.Sent(server.Requests()[0].(*api.CreateClusterRequest).GetSpecYaml())
		noErr(t, err)
		if got := s.Guests[0].CloudInit.UserData; got != c[1] {
			t.Errorf("%s: got %.60q", name, got)
		}
	}
}
