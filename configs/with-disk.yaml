# One guest that boots from its own disk, and one that boots a kernel and keeps
# data on a disk. Guests never change the image files: each writes to its own
# overlay.
name: with-disk

networks:
  - name: lan

guests:
  - name: whole
    memory: 512MiB
    disks:
      - name: root
        path: /srv/images/debian.qcow2
        format: qcow2
        # Instead of path and format, a disk may name a base image in the repository:
        # image: debian
        size: 40GiB # default: the size of the base image
        # Limit for the data that the guest writes. Default: all free space of the node.
        quota: 20GiB
        # What happens when a write fails. enospc, the default, pauses the guest while the
        # node's disk or the quota is full, and reports other errors to the guest. stop pauses
        # it at every error, and report reports every error to it. rerror does the same for
        # reads: report (the default) or stop. A guest waits in any case while it cannot read
        # the file at path.
        werror: enospc
        rerror: report
    nics:
      - network: lan
        mac: "52:54:00:00:00:01" # default: derived from the names

  - name: worker
    memory: 256MiB
    kernel: ../build/guest/vmlinuz
    initrd: ../build/guest/initrd.img
    cmdline: console=ttyS0 quiet panic=-1 reboot=t no_timer_check fermata.index=${index} fermata.count=${count}
    node: node2 # run only on this node
    disks:
      - name: data
        path: /srv/images/data.raw
        format: raw
      - name: reference
        path: /srv/images/reference.raw
        format: raw
        read_only: true
      - name: scratch # empty at first
        size: 1TiB
        bus: virtio-scsi # default: virtio-blk
        no_flush: true # the guest's flushes do not wait for the node's disk
      - name: tools
        path: /srv/images/tools.iso
        format: raw
        cdrom: true
    nics:
      - network: lan
