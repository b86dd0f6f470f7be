# The deb and rpm packages, for "make package". The script install, beside this file, lays out their files.
name: fermata
version: ${VERSION}
release: ${RELEASE}
arch: amd64
section: admin
maintainer: The Fermata developers
license: Apache-2.0
description: |
  Checkpoint and restart clusters of QEMU/KVM guests
  Fermata saves the memory, devices and disks of all guests of a cluster, and the
  frames in flight between them, and restarts the cluster later on any nodes.

# No entry is a directory of the system, because an rpm package would own it.
contents:
  - {src: build/package/root/usr/bin/*, dst: /usr/bin/}
  - {src: build/package/root/usr/lib/systemd/system/*, dst: /usr/lib/systemd/system/}
  - {src: build/package/root/usr/lib/sysusers.d/*, dst: /usr/lib/sysusers.d/}
  - {src: build/package/root/usr/lib/tmpfiles.d/*, dst: /usr/lib/tmpfiles.d/}
  - {src: build/package/root/usr/share/man/man1/*, dst: /usr/share/man/man1/}
  - {src: build/package/root/usr/share/bash-completion/completions/*, dst: /usr/share/bash-completion/completions/}
  - {src: build/package/root/usr/share/fish/vendor_completions.d/*, dst: /usr/share/fish/vendor_completions.d/}
  - {src: build/package/root/usr/share/zsh/site-functions/*, dst: /usr/share/zsh/site-functions/, packager: rpm}
  - {src: build/package/root/usr/share/zsh/vendor-completions/*, dst: /usr/share/zsh/vendor-completions/, packager: deb}
  - {src: build/package/root/usr/lib/fermata, dst: /usr/lib/fermata, type: tree}
  - {src: build/package/root/usr/share/fermata, dst: /usr/share/fermata, type: tree}
  - {src: build/package/root/usr/share/doc/fermata, dst: /usr/share/doc/fermata, type: tree}

scripts:
  postinstall: configs/package/postinstall
  preremove: configs/package/preremove
  postremove: configs/package/postremove

# Coordinators and operators need no QEMU.
overrides:
  deb:
    recommends: [qemu-system-x86, ovmf]
    suggests: [busybox-static, e2fsprogs] # for containers
  rpm:
    recommends: [qemu-kvm-core, edk2-ovmf]
