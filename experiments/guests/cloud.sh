#!/bin/bash
# Builds a Debian 12 cloud image as vendors do: GPT, GRUB for BIOS and for UEFI, cloud-init, sshd, and no user or key.
# Usage: cloud.sh DIRECTORY lean|stock MIRROR. DIRECTORY/out then has cloud.qcow2, and for a stock image the directory
# mirror, which its apt expects from the host MIRROR. It needs no loop device.
set -euo pipefail
cd "$1"
kind=$2 mirror=$3
mkdir out

# The image takes its packages from where this machine does.
mapfile -t sources < <(apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' 'Created-By: Packages' 'Origin: Debian' |
	grep -E ' bookworm(-security)? ' | sort -u)
[ ${#sources[@]} -gt 0 ] || { echo "apt has no package lists of Debian 12: run apt-get update" >&2; exit 1; }

base=(linux-image-cloud-amd64 tiny-initramfs grub-pc-bin grub-efi-amd64-bin
	systemd-sysv udev kmod iproute2 e2fsprogs cloud-init cloud-guest-utils openssh-server sudo)
# What Debian's recipes (debian-cloud-images, config_space/bookworm) add that takes part in a boot, a login or the
# network. Editors, manuals and the like are left out.
stock=(netplan.io systemd-resolved systemd-timesyncd libnss-myhostname libpam-systemd dbus polkitd apparmor
	unattended-upgrades ssh-import-id apt-utils ca-certificates locales netbase iptables iputils-ping zstd)
lean=(ifupdown isc-dhcp-client rsync openmpi-bin nfs-kernel-server)
declare -n more=$kind

# The mirror has rsync, and what that needs beyond the image.
hooks=()
[ "$kind" = lean ] || hooks=(--customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG \
	apt-get -qq --download-only -o Dir::Cache::Archives="$1/mirror" install rsync' --setup-hook='mkdir "$1/mirror"')
INITRD=No mmdebstrap --quiet --variant=apt --include="${base[*]} ${more[*]}" --dpkgopt=force-unsafe-io "${hooks[@]}" \
	--dpkgopt='path-exclude=/usr/share/'{locale,doc,man}'/*' bookworm root "${sources[@]}"

uuid=6f1d0c52-3a57-4b0e-9c41-5d2f7be0a1c3
version=$(basename root/lib/modules/*)
chroot root mktirfs -o /boot/initrd.img -m no -M no --include-modules=virtio_pci,virtio_blk,virtio_scsi,sd_mod "$version"
rm -f root/etc/ssh/ssh_host_* root/etc/hostname root/etc/resolv.conf
: >root/etc/apt/sources.list
echo '127.0.0.1 localhost' >root/etc/hosts
echo "UUID=$uuid / ext4 defaults 0 0" >root/etc/fstab
: >root/etc/machine-id
echo 'LANG=C.UTF-8' >root/etc/default/locale
# Without a seed, cloud-init stays off, and never looks for a metadata service.
echo 'datasource_list: [NoCloud, None]' >root/etc/cloud/cloud.cfg.d/90-image.cfg

# A stock image keeps all units and modules.
finish_stock() {
	ln -s ../run/systemd/resolve/resolv.conf root/etc/resolv.conf
	systemctl --quiet --root=root enable systemd-networkd
	rm -rf root/mirror/{lock,partial}
	chroot root sh -c 'cd /mirror && apt-ftparchive packages . >Packages'
	mv root/mirror out/
	echo "deb [trusted=yes] http://$mirror/ ./" >root/etc/apt/sources.list.d/mirror.list
	printf 'apt: {preserve_sources_list: true}\n' >>root/etc/cloud/cloud.cfg.d/90-image.cfg
}

# Each module and unit takes seconds on an emulated processor, so only the useful ones remain in a lean image.
finish_lean() {
	: >root/etc/resolv.conf
	cat >>root/etc/cloud/cloud.cfg.d/90-image.cfg <<-END
		cloud_init_modules: [bootcmd, write-files, growpart, resizefs, set_hostname, users-groups, ssh]
		cloud_config_modules: [runcmd]
		cloud_final_modules: [write-files-deferred, scripts-user]
	END
	rm -f root/lib/systemd/system-generators/{systemd-{cryptsetup,debug,gpt-auto,hibernate-resume},nfs-server}-generator \
		root/lib/systemd/system-generators/systemd-{integritysetup,rc-local,run,system-update,sysv,veritysetup}-generator
	systemctl --quiet --root=root disable nfs-server nfs-blkmap nfs-client.target rpcbind.service rpcbind.socket \
		apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer fstrim.timer e2scrub_all.timer e2scrub_reap
	systemctl --quiet --root=root mask getty-static getty@tty1 modprobe@ kmod-static-nodes dev-{hugepages,mqueue}.mount \
		sys-{fs-fuse-connections,kernel-{config,debug,tracing}}.mount proc-sys-fs-binfmt_misc.automount \
		systemd-{binfmt,firstboot,journal-flush,modules-load,pstore,random-seed,sysusers,tmpfiles-setup-dev} \
		systemd-update-utmp{,-runlevel} systemd-journald-audit.socket cloud-init-hotplugd.socket
}
"finish_$kind"

# GRUB draws its menu, as that of most images does.
mkdir -p root/boot/grub
cp root/usr/share/grub/unicode.pf2 root/boot/grub/
fast='mitigations=off norandmaps init_on_alloc=0 audit=0 apparmor=0 cryptomgr.notests' # under emulation
# Without no_timer_check, Linux panics at boot if a busy host delays its first timer interrupts.
cat >root/boot/grub/grub.cfg <<END
loadfont /boot/grub/unicode.pf2
terminal_output gfxterm
set timeout=0
menuentry Debian {
	linux /boot/vmlinuz-$version root=UUID=$uuid rw console=ttyS0,115200 loglevel=4 no_timer_check $fast
	initrd /boot/initrd.img
}
END
modules=(part_gpt ext2 normal linux gfxterm font all_video)
chroot root grub-mkimage -O i386-pc -p '(,gpt3)/boot/grub' -o /core.img biosdisk "${modules[@]}"
chroot root grub-mkimage -O x86_64-efi -p '(,gpt3)/boot/grub' -o /bootx64.efi "${modules[@]}"
mv root/core.img root/bootx64.efi .

# Partitions: GRUB's core at 1 MiB, the EFI system partition at 2 MiB, and the root file system at 10 MiB.
truncate -s 2G disk.raw
sfdisk --quiet disk.raw <<END
label: gpt
start=1MiB, size=1MiB, type=21686148-6449-6E6F-744E-656564454649
start=2MiB, size=8MiB, type=uefi
start=10MiB, size=2036MiB, type=linux
END
put() { dd of=disk.raw bs=64K oflag=seek_bytes seek="$1" conv=notrunc status=none; }
head -c 440 root/usr/lib/grub/i386-pc/boot.img | put 0
put 1M <core.img
# As grub-bios-setup does, tell the boot sector where the core begins, and the core where it continues.
printf '\x00\x08' | put $((0x5c))
printf '\x01\x08' | put $((1024 * 1024 + 0x1f4))
mformat -i esp.raw -C -T 16384 -h 64 -s 32 ::
mmd -i esp.raw ::EFI ::EFI/BOOT
mcopy -i esp.raw bootx64.efi ::EFI/BOOT/BOOTX64.EFI
put 2M <esp.raw
mke2fs -q -F -t ext4 -U "$uuid" -E offset=$((10 << 20)),nodiscard -d root disk.raw 2036M

qemu-img convert -f raw -O qcow2 disk.raw out/cloud.qcow2
rm -rf root core.img bootx64.efi esp.raw disk.raw
