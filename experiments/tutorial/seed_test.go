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

// bootAgain boots the saved image, whose cloud-init has run before with other keys.
func bootAgain(t terminal) {
	mustrun.Need(t, mustrun.OVMF)
	t.run("fermata ssh sim/g1 'cut -s -d\" \" -f2 .ssh/authorized_keys; cut -s -d\" \" -f3 /etc/ssh/ssh_known_hosts' >old")
	t.wantIn(t.run("cat old"), `\A(AAAA\S+\n){2}\z`)
	t.run("fermata cluster stop sim; fermata cluster delete sim")
	t.check(os.WriteFile(filepath.Join(t.dir, "data"), []byte(strings.ReplaceAll(ownData, "\n", "\r\n")), 0o600))
	t.run("iconv -f UTF-8 -t UTF-16 data >user-data")
	t.run("fermata up sim --image solver --memory 512MiB --firmware uefi --user staff --user-data user-data")
	t.run("fermata checkpoint sim; fermata rollback sim")
	t.run("fermata ssh root@sim/g1 'until [ -e /run/cloud-init/result.json ]; do sleep 1; done'")
	t.wantIn(t.run("fermata ssh sim/g1 'ssh g1 whoami; echo $SHELL; sudo ls /opt /sys/firmware; "+complaints+
		"; cat .ssh/authorized_keys /run/script /etc/motd'"),
		`^staff$`, `^/bin/bash$`, `^solver$`, `^efi$`, `^no warning$`, `AAAA own$`, "^ça\u00a0: va$", `^grüß g1$`)
	t.wantIn(t.run("fermata ssh root@sim/g1 'ls /var/lib/cloud/instances; grep -rlFf - /root /home /etc/ssh; true' <old"),
		`\Asim\.g1\.\w+\n\z`)
}
