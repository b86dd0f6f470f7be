# Four guests that solve a heat equation with MPI. They also exchange numbered
# frames, to detect lost and duplicated ones. Relative paths are relative to this
# file. experiments/guests/README.md explains the parameters in cmdline.
name: demo

networks:
  - name: lan

defaults:
  memory: 160MiB
  vcpus: 1
  accel: auto
  machine: pc-q35-7.2
  cpu: qemu64
  kernel: ../build/guest/vmlinuz
  initrd: ../build/guest/initrd.img
  cmdline: >-
    console=ttyS0 quiet panic=-1 reboot=t no_timer_check
    fermata.index=${index} fermata.count=${count}
    fermata.role=mpi+canary fermata.mpi=512,20000,500
  nics:
    - network: lan

guests:
  - count: 4
    prefix: g # the guests know each other as g1, g2, …

placement:
  policy: spread

policies:
  pause_budget: 10s # if a guest is paused for longer, it resumes and the checkpoint fails
  skew_budget: 5s # longest time between the cuts of the first and the last guest
  outside: drop # for networks with an uplink: drop, allow or hold-until-durable frames to the outside
  checkpoint: # taken without a command; see docs/checkpoints.md
    every: never # an interval such as 5m, auto or never
