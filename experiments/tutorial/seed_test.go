package tutorial

import (
	"os"
	"path/filepath"
	"strings"

	"fermata/protocol/mustrun"
)

// complaints is a command that prints the warnings of cloud-init, or "no warning".
const complaints = `sudo grep -A3 -e WARNING -e Traceback /var/log/cloud-init.log || echo no warning`

// checkAccounts checks that a seed without user data keeps the image's default user and root's password.
func checkAccounts(t terminal) {
	t.wantIn(t.run("fermata ssh debian@sim/g1 'whoami; sudo grep ^root: /etc/shadow; "+complaints+"'"),
		`^debian$`, `^root:\*:`, `^no warning$`)
}

// ownData is user data as people have it: after a blank line, an archive with a template that describes the user who
// logs in, and a script. The name of that user is a group of the image.
const ownData = `
Content-Type: multipart/mixed; boundary="part"
MIME-Version: 1.0

--part
Content-Type: text/jinja2

## template: jinja
#cloud-config
disable_root: true
users: [{name: staff, homedir: /srv/staff, ssh_authorized_keys: [ssh-ed25519 AAAA own]}]
write_files: [{path: /etc/motd, content: "grüß {{ v1.local_hostname }}"}]
--part
Content-Type: text/x-shellscript


#!/bin/sh
echo "ça` + "\u00a0" + `: va" >/run/script
--part--
`

// clusterKeys returns the public keys of the cluster and its guests, one on a line.
func clusterKeys(t terminal) string {
	keys := t.run(`fermata ssh sim/g1 'cut -s -d" " -f2 .ssh/authorized_keys; cut -s -d" " -f3 /etc/ssh/ssh_known_hosts'`)
	t.wantIn(keys, `\A(AAAA\S+\n){2}\z`)
	return keys
}

// bootAgain boots the saved image from a larger disk. Its cloud-init has run before, with the old keys.
func bootAgain(t terminal, old string) {
	mustrun.Need(t, mustrun.OVMF)
	t.check(os.WriteFile(filepath.Join(t.dir, "old"), []byte(old), 0o600))
	t.check(os.WriteFile(filepath.Join(t.dir, "data"), []byte(strings.ReplaceAll(ownData, "\n", "\r\n")), 0o600))
	t.run("iconv -f UTF-8 -t UTF-16 data >user-data")
	t.run("fermata up sim --image solver --memory 512MiB --firmware uefi --user staff --user-data user-data " +
		"--disk-size 4GiB")
	t.run("fermata checkpoint sim; fermata rollback sim")
	t.run("fermata cluster wait sim --cloud-init")
	t.wantIn(t.run("fermata ssh sim/g1 df --output=size -BG /"), ` 4G$`)
	t.wantIn(t.run("fermata ssh sim/g1 'ssh g1 whoami; echo $SHELL; sudo ls /opt /sys/firmware; "+complaints+
		"; cat .ssh/authorized_keys /run/script /etc/motd'"),
		`^staff$`, `^/bin/bash$`, `^solver$`, `^efi$`, `^no warning$`, `AAAA own$`, "^ça\u00a0: va$", `^grüß g1$`)
	t.wantIn(t.run("fermata ssh root@sim/g1 'ls /var/lib/cloud/instances; grep -rlFf - /root /home /etc/ssh; true' <old"),
		`\Asim\.g1\.\w+\n\z`)
	t.run("fermata ssh sim/g1 'echo kept >cached; sudo touch /run/gone'; fermata reboot sim/g1")
	t.wantIn(t.run("fermata ssh sim/g1 '[ -e /run/gone ] || cat cached'"), `^kept$`)
}
