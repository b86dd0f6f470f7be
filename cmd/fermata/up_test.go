package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
)

func TestUp_RefusesMistakesWithoutACall(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"private": "-----BEGIN OPENSSH PRIVATE KEY-----\nhidden\n", "cut.pub": "ssh-ed25519 AAAAC3Nza\n", "empty": "# none\n",
		"bare.yaml": "packages: [git]\n", "large": "#!" + strings.Repeat("x", 1<<16),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]string{
		"sim":                                   "give CLUSTER and --image",
		"Sim_1 --image i":                       "CLUSTER: ",
		"sim --image i.qcow2":                   "--image: ",
		"sim --image i --count 0":               "--count: ",
		"sim --image i --memory 4GB":            "--memory: ",
		"sim --image i --disk-size 1":           "--disk-size: ",
		"sim --image i --firmware efi":          "not one of auto, bios, uefi",
		"sim --image i --timeout 0s":            "--timeout",
		"sim -f D/bare.yaml --count 2":          "--count cannot be combined with --file",
		"sim --image i --ssh-key D/private":     "is a private key",
		"sim --image i --ssh-key D/cut.pub":     "--ssh-key: is not a public key",
		"sim --image i --ssh-key D/empty":       "holds no key",
		"sim --image i --ssh-key D/missing":     "no such file",
		"sim --image i --user-data D/bare.yaml": "--user-data: cloud-init would ignore it",
		"sim --image i --user-data D/large":     "more than 65536 bytes",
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
