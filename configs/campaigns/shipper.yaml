# "fermata campaign explore" searches the replicated journal of experiments/faults/shipper. It passes, unless
# --set BUG=first-segment plants a bug that needs three faults in order, and that several other faults hide again.
#
# For blind plans with the same faults, use "fermata campaign run" with --set FAULTS=3..6 --set AT=0s..1500ms.
vars: {BUG: none, FAULTS: "1", AT: 0s, FOR: 500ms} # on a busy machine, shorter faults may hit nothing
spec:
  name: shipper
  networks: [{name: lan, gateway: true}]
  guests:
    - name: g[1-2]
      memory: 128MiB
      accel: tcg # works on every machine; remove it to use KVM
      kernel: ../../build/quick/vmlinuz # "go run ./experiments/faults -build" builds the files
      initrd: ../../build/quick/shipper.img
      cmdline: >-
        console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off rodata=off
        initcall_blacklist=tracer_init_tracefs,trace_eval_init,slab_sysfs_init,ftrace_check_for_weak_functions
      nics: [{network: lan}]
      disks: [{name: data, path: ../../build/quick/ext4.raw, format: raw, no_flush: true}]
      cloud_init:
        user_data: |
          #!/bin/sh
          [ "$(hostname)" = g2 ] && exec shipper /data standby g1
          exec shipper /data primary g2 $BUG
ready:
  - expect: shipper is ready
  - {in: g1, type: wait, expect: ok caught up}
load:
  - {in: g1, type: write}
sometimes: [writing records]
explore:
  patterns: ['journal is now (\w+)', 'standby is now (\w+)']
draw:
  plans: 150
  faults: $FAULTS
  from:
    - {kind: disk-error, guests: any, disk: data, io: write, count: 1, at: $AT, for: $FOR}
    - {kind: drop, guests: any, one-way: true, port: 7000, count: 1, at: $AT, for: $FOR}
    - {kind: corrupt, guests: any, one-way: true, port: 7000, count: 1, at: $AT, for: $FOR}
    - {kind: duplicate, guests: any, one-way: true, port: 7000, count: 1, at: $AT, for: $FOR}
    - {kind: pause, guests: any, at: $AT, for: $FOR}
heal:
  - {in: g1, type: wait, expect: ok caught up}
checks:
  - {name: the standby has the right records, in: g2, forbid: WRONG RECORD}
