name: everything
networks:
  - name: lan
  - name: storage
    mtu: 9000
defaults:
  memory: 128 MiB
  kernel: build/vmlinuz
  initrd: build/initrd.img
  cmdline: >-
    console=ttyS0 fermata.name=${name} fermata.index=${index}
    fermata.count=${count} literal=$${name}
  nics:
    - network: lan
guests:
  - name: head
    vcpus: 2
    memory: 1GiB
    accel: tcg
    machine: pc-q35-7.1
    cpu: Nehalem
    node: Node-1.example
    guest_tool: true
    excluded_memory:
      - {start: 0x20000000, size: 64MiB}
      - {start: 768MiB, size: 4096}
    nics:
      - network: lan
        name: front
        mac: 52-54-00-AB-CD-01
      - network: storage
  - count: 2
    prefix: w
    disks:
      - name: scratch
        path: /images/${name}.qcow2
        format: qcow2
      - name: data
        path: /images/data.img
        format: raw
        read_only: true
  - name: "7"
    kernel: ""
    initrd: ""
    cmdline: ""
    disks:
      - {name: root, path: disk.img, format: raw, werror: stop, rerror: report, quota: 20GiB}
      - {name: stored, image: debian, size: 40GiB, bus: virtio-blk}
      - {name: empty, size: 1TiB, bus: virtio-scsi, no_flush: true}
      - {name: installer, path: /images/debian.iso, format: raw, cdrom: true}
    nics: []
placement:
  policy: pack
policies:
  pause_budget: 1500ms
  skew_budget: 250ms
  outside: drop
  checkpoint:
    every: auto
    mtbf: 48h
    keep: {last: 3, hourly: 24, daily: 7, weekly: 4, labelled: true}
