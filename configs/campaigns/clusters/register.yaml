# Three members of the register in experiments/faults/register. "go run ./experiments/faults -build" builds the files.
name: register
networks:
  - {name: lan, gateway: true}
guests:
  - name: g[1-3]
    memory: 128MiB
    accel: tcg # works on every machine; remove it to use KVM
    kernel: ../../../build/quick/vmlinuz
    initrd: ../../../build/quick/register.img
    cmdline: >-
      console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off rodata=off
      initcall_blacklist=tracer_init_tracefs,trace_eval_init,slab_sysfs_init,ftrace_check_for_weak_functions
    nics:
      - network: lan
    disks:
      - {name: data, path: ../../../build/quick/ext4.raw, format: raw, no_flush: true}
    cloud_init:
      user_data: |
        #!/bin/sh
        exec register /data/value "$(hostname)" g1 g2 g3
