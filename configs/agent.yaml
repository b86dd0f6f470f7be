# Configuration of a node agent: fermata agent --config /etc/fermata/agent.yaml

name: node1 # the name in the certificate

state_dir: /var/lib/fermata    # journal, sockets, consoles; local and persistent
memory_dir: /dev/shm/fermata   # guest memory; must be on a tmpfs or hugetlbfs
repository: /shared/fermata    # on the shared filesystem, at the same path on all nodes
# repository_key_file: /etc/fermata/repository.key # if the repository is encrypted
# repository_key_command: vault kv get -field=key secret/fermata # or a command that prints the key

listen: 192.0.2.11:7420        # for coordinators
fabric_listen: 192.0.2.11:7421 # for other agents
# advertise: node1:7420        # address for coordinators; required if listen is 0.0.0.0 or [::]
# fabric_advertise: node1:7421 # address for other agents; required in the same case
# fabric_plaintext: true       # no TLS between agents, for trusted networks; must be the same on all nodes
coordinators: # the agent finds the one that leads
  - 192.0.2.1:7410
  - 192.0.2.2:7410

certificate: /etc/fermata/node1.crt # fermata certs issue --role agent --name node1
key: /etc/fermata/node1.key
ca: /etc/fermata/ca.crt

# memory_mib, agent_mib and a tier in memory must fit into the machine together; see docs/memory.md.
memory_mib: 65536 # for all guests, and the files that branches share; default: 80 % of what the tier leaves
# The kind of memory that guests get: shared (files in memory_dir) or anonymous; docs/memory.md compares them.
# Default: auto, which is shared unless the kernel can capture only anonymous memory live, as on RHEL 9.
# huge, which fermata init writes, is anonymous on a node with KVM and transparent huge pages, unless memory_dir
# is on hugetlbfs. Otherwise it is auto.
# guest_memory: huge
# Memory for the agent and its data plane. They use it for copies of guest memory, for held
# and recorded frames, and for the index of data that the repository already has. If it is
# used up, checkpoints may take longer or store more, but nothing is lost. Default: three quarters of the rest.
# While a cluster restarts, the agent also needs an index of the packs that it reads. That takes
# about 10 MiB for each GiB of uncompressed data in them, and is not part of agent_mib.
agent_mib: 12288
# capture_mib: 8192 # part of agent_mib for copies of guest memory; default: two thirds
# If guests overwrite more than capture_mib before a checkpoint has stored it, the old contents go to a local
# disk, in a file without a name. They are encrypted if the repository is, with a key that is only in memory.
# If that disk is full, hangs or is missing, guests wait for the repository. If it loses data, the checkpoint
# fails, and the agent does without the disk until it is restarted.
# spill_dir: /local   # on ext4, XFS, Btrfs, F2FS or ZFS; default: state_dir
# spill_mib: 102400   # default and maximum: half of the free space that scratch_mib leaves
# no_spill: true
console_mib: 64   # console output to keep for each guest; older output is dropped
# While a checkpoint reads the guests' disks, the agent keeps the old content of data that the guests
# overwrite, in state_dir. If that takes more disk space than this, the checkpoint fails, and the
# guests continue. Default: half of the free space.
# scratch_mib: 20480
# Limit for copying lazy disks in the background, for the whole node. It does not apply to data that
# a guest or a checkpoint waits for. Default: no limit.
# lazy_mib_per_s: 200
# Where the node keeps transient checkpoints, its own and those of its partners. See docs/tiers.md.
# Give it a tmpfs of its own, with this line in /etc/fstab:
#   tmpfs /var/lib/fermata-tier tmpfs size=17G,mode=700,X-mount.mkdir 0 0
# tier:
#   dir: /var/lib/fermata-tier
#   size_mib: 16384
#   failure_group: rack1
drain_budget: 2s  # how long to wait before a pause until the guest has received its frames
# The agent stores on the processors that guests leave idle, but on at least one in eight, and on all while a
# guest waits for it. Without this pacing, checkpoints are durable sooner, but guests are slower meanwhile.
# no_pacing: true
# If a base image outside the repository (path:) contains a page of memory or of a disk, a checkpoint
# only refers to that page. Without references, it stores the page. See docs/images.md.
# no_references: true

# Directories with the files of this node that a specification may use: kernels, RAM disks,
# disk images and their backing files, and the QMP sockets of guests to adopt. Anybody who
# may start a cluster can read every file below them. Symbolic links must not lead out of
# them. Default: /srv and /boot.
# allowed_paths: [/srv, /boot, /run/job42]

# The QEMU binary. Default: the bundle's, or qemu-system-x86_64 in PATH, or /usr/libexec/qemu-kvm, as on RHEL.
# qemu: /opt/qemu/bin/qemu-system-x86_64

# The user that QEMU runs as. The agent opens all files for QEMU, so this user needs no
# permission for them. Do not use root, which would not confine QEMU at all. For KVM,
# /dev/kvm must belong to a group other than root's, or be open to all users. Default:
# fermata-qemu if that user exists, otherwise nobody.
# qemu_user: fermata-qemu

# A directory of the cgroup2 file system in which the agent creates a cgroup for each guest,
# or none. Guests then survive a service manager that ends all processes in the agent's
# cgroup. Default: the agent's own cgroup if that was delegated to it, as by
# fermata-agent.service, otherwise /sys/fs/cgroup/fermata.
# cgroup: /sys/fs/cgroup/fermata

# storage: # how this node writes to the repository
#   compression: s2   # or zstd, which is smaller but takes twice the processor time; or none
#   mib_per_s: 500    # maximum rate; default: no limit
#   direct: false     # use the page cache; default: bypass it where the file system allows (O_DIRECT)
#   preallocate: true # reserve the space for a file before writing it

# bridges: # bridges of this node that clusters may use; default: none
#   office: br0 # specifications use the name office for the device br0

# kernel_network: # offers the transport kernel, without encryption; see docs/kernel-network.md. Default: off
#   interface: eth1 # leads to the other nodes, over a wire that you trust
#   port: 4789      # UDP, for VXLAN; the same on all nodes

# Gateways; see docs/networks.md.
# nat_allow: [192.0.2.0/24, "198.51.100.7:443"] # where guests may connect through NAT; default: NAT is off
# nat_for_jobs: false        # batch jobs may use NAT, too
# forward_address: 127.0.0.1 # at which forwarded ports listen

# Batch jobs; see docs/slurm.md.
# job_bridges: [office]       # bridges that their clusters may use; default: none
# jobs_dir: /run/fermata-jobs # their certificates; jobs need FERMATA_JOBS_DIR if you change it

# metrics: # for Prometheus and health checks; see docs/monitoring.md. Default: off
#   listen: 192.0.2.11:7491
#   plaintext: false # no TLS; only on loopback
#   pprof: false     # serve /debug/pprof/ to operators

# traces: # where to send spans, with OTLP over gRPC. Default: off
#   endpoint: https://collector:4317 # or http://127.0.0.1:4317, or unix:PATH
#   ca: /etc/fermata/collector-ca.crt # default: the authorities of the system
