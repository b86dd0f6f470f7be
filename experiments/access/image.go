package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"fermata/experiments/guests"
)

// initScript does the little that logins need of systemd and cloud-init, which take minutes on an emulated processor.
const initScript = `#!/bin/sh
export PATH=/usr/sbin:/usr/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mkdir -p /dev/shm /run/sshd /root/.ssh
mount -t tmpfs shm /dev/shm
modprobe -a virtio_rng virtio_net isofs
mount -t iso9660 -o ro "$(blkid -L cidata)" /mnt
umask 077
python3 - <<'END'
import email, json
seed = email.message_from_file(open("/mnt/user-data")).get_payload()[-1].get_payload(decode=True)
config = json.loads(seed.split(b"\n", 1)[1])
open("/etc/ssh/ssh_host_ed25519_key", "w").write(config["ssh_keys"]["ed25519_private"])
open("/root/.ssh/authorized_keys", "w").write("\n".join(config["ssh_authorized_keys"]))
END
ip link set eth0 up
dhclient eth0
exec /usr/sbin/sshd -D
`

// rootOffset is where the root file system of the cloud image begins.
const rootOffset = 10 << 20

// quickImage writes a raw copy of the cloud image into dir that runs initScript, and returns its path.
func quickImage(ctx context.Context, guestDir, dir string) (string, error) {
	cloud, err := guests.CloudImage(ctx, guestDir)
	if err != nil {
		return "", err
	}
	image, script := filepath.Join(dir, "image"), filepath.Join(dir, "init")
	if err := os.WriteFile(script, []byte(initScript), 0o755); err != nil {
		return "", err
	}
	if _, err := output(ctx, "qemu-img", "convert", "-O", "raw", cloud, image); err != nil {
		return "", err
	}
	// debugfs exits with 0 even if a request fails, so only the last one shows whether it has worked.
	var said string
	for _, request := range []string{"rm /usr/sbin/init", `write "` + script + `" /usr/sbin/init`, "cat /usr/sbin/init"} {
		said, err = output(ctx, "debugfs", "-w", "-R", request, fmt.Sprintf("%s?offset=%d", image, rootOffset))
		if err != nil {
			return "", err
		}
	}
	if !strings.Contains(said, initScript) {
		return "", fmt.Errorf("replace init in the image: %s", said)
	}
	return image, nil
}
