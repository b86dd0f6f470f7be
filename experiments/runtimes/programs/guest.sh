#!/bin/bash
# The first process of the guest with the real run-times. It sets up a small host, and runs /images/script.
export PATH=/opt/apptainer/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root
trap 'busybox poweroff -f' EXIT
set -e
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mkdir -p /dev/pts /dev/shm /dev/mqueue /site/home /site/work
mount -t devpts -o gid=5,mode=620,ptmxmode=666 devpts /dev/pts
mount -t tmpfs shm /dev/shm
mount -t mqueue mqueue /dev/mqueue
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin; ln -s fd/1 /dev/stdout; ln -s fd/2 /dev/stderr
for module in loop squashfs overlay fuse llc stp bridge veth; do busybox insmod /modules/$module.ko; done
chmod 666 /dev/fuse
chmod 1777 /tmp /var/tmp
busybox hostname g1
busybox ip link set lo up
ln -sf ../proc/self/mounts /etc/mtab
ln -sf /usr/share/zoneinfo/UTC /etc/localtime
echo '127.0.0.1 localhost g1' >/etc/hosts
echo g1 >/etc/hostname
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/site/home:/bin/sh >/etc/passwd
printf '%s\n' root:x:0: nogroup:x:65534: >/etc/group
chown 65534:65534 /site/*
ln -s /opt/apptainer/bin/{squashfuse_ll,unsquashfs,fuse-overlayfs} /usr/bin

# serve SOCKET COMMAND... starts a daemon with the limits of Debian's docker.service, and waits for its socket.
serve() {
	prlimit --nofile=1048576 --nproc=unlimited --core=unlimited "${@:2}" &>>/daemons.log &
	until [ -S "$1" ]; do kill -0 $! || { cat /daemons.log; exit; }; sleep 1; done
}

# engines gives Podman and Docker the OCI images.
engines() {
	printf '[engine]\ncgroup_manager="cgroupfs"\nevents_logger="none"\n' >/etc/containers/containers.conf # no systemd
	podman load --quiet --input /images/all.tar
	serve /run/containerd/containerd.sock containerd # Docker would wait only 15 seconds for one of its own
	serve /var/run/docker.sock dockerd --iptables=false --containerd /run/containerd/containerd.sock
	docker load --quiet --input /images/all.tar
}

versions() { for program in docker podman apptainer; do echo "version| $($program --version)"; done; }

# ask IMAGE QUESTION COMMAND... runs a command as a batch job does: without input, and with pipes for its output.
ask() {
	echo "ask| $1 $2"
	"${@:3}" </dev/null 2>&1 | cat
}

# as_user COMMAND... runs a command as the user of jobs, with what that has before it calls Fermata.
as_user() (
	cd /site/work
	chown 65534 /proc/self/fd/1
	setpriv --reuid 65534 --regid 65534 --clear-groups sh /images/caller.sh /site/home "$@"
)

. /images/script
echo "guest| done"
