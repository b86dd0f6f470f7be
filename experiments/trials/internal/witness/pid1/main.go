// Command pid1 is the first process of a guest that serves a witness.Witness. Its argument is the guest's IPv4 address.
// It needs busybox, the modules and the guest agent of initrd.img.
package main

import (
	"fmt"
	"log"
	"net"
	"net/rpc"
	"os"
	"os/exec"

	"fermata/experiments/trials/internal/witness"
)

// boot prepares the guest, whose address is $1. The kernel must neither move the witness's page nor drop its frames.
const boot = `export PATH=/bin
mkdir -p /proc /sys /dev /run
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
while read -r module; do insmod "/modules/$module.ko"; done </modules/order
sysctl -q -w vm.compact_unevictable_allowed=0 net.core.default_qdisc=pfifo_fast
ip addr add "$1/24" dev eth0
ip link set eth0 up
{
	until port=$(grep -ls org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name); do sleep 0.1; done
	exec qemu-ga -m virtio-serial -p "/dev/$(echo "$port" | cut -d/ -f5)" -t /run
} &`

func main() {
	if len(os.Args) != 2 || os.Getpid() != 1 {
		log.Fatal("usage, on a kernel's command line: rdinit=PROGRAM -- ADDRESS")
	}
	log.Fatal(run(os.Args[1]))
}

func run(address string) error {
	script := exec.Command("/bin/sh", "-ec", boot, "sh", address)
	script.Stdin, script.Stdout, script.Stderr = os.Stdin, os.Stdout, os.Stderr // there is no /dev/null yet
	if err := script.Run(); err != nil {
		return fmt.Errorf("boot: %w", err)
	}
	w, err := witness.New(net.ParseIP(address))
	if err != nil {
		return err
	}
	go w.Watch()
	if err := rpc.Register(w); err != nil {
		return err
	}
	listener, err := net.Listen("tcp4", fmt.Sprint(":", witness.Port))
	if err != nil {
		return err
	}
	rpc.Accept(listener)
	return net.ErrClosed
}
