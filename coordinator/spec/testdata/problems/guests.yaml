name: c
networks: [{name: lan}]
guests:
  - name: a
    memory: 12 parsecs
    vcpus: none
    kernel: /vmlinuz
  - memory: 160MiB
    kernel: /vmlinuz
  - name: a
    count: 2
    memory: 1GB
    kernel: /vmlinuz
  - name: a
    memory: 3MiB
    kernel: /vmlinuz
  - name: b
    memory: 17MiB
    vcpus: 0
    accel: fast
    machine: q35
    cpu: max
    node: "no such/node"
    kernel: /vmlinuz
  - name: "d"
    kernel: /vmlinuz
    machine: pc-q35
    cpu: qemu64,level=7
  - count: 2
    prefix: an-unreasonably-long-prefix-for-the-name-of-any-guest-that-is-x
    memory: 64MiB
    kernel: /vmlinuz
  - count: 0
    prefix: g
    memory: 64MiB
    kernel: /vmlinuz
