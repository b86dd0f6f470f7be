name: node1
state: cordoned
alive: true
last_seen: "2023-11-14T22:13:25Z"
address: 10.0.0.1:7001
fabric_address: 10.0.0.1:7002
memory_bytes: 17179869184
memory_free_bytes: 12884901888
cpus: 4
cpu_vendor: GenuineIntel
qemu_version: 7.2.22
kernel: 6.18.0
kvm: false
version: v1.0.0
incarnation: c3
bridges: []
repository_problem: ""
cordon: fan
guests:
  - name: a
    cluster: demo
    node: node1
    state: running
    memory_bytes: 536870912
    vcpus: 1
    pid: 4242
    adopted: false
    nics: []
    epoch: 0
    reason: ""
    ended: null
    disk_missing_bytes: 0
kernel_network:
  address: 10.0.0.1
  port: 4789
  mtu_bytes: 8950
certificate_expires: "2123-10-21T22:13:20Z"
