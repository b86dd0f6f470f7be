# Three members of etcd. "go run ./experiments/faults -build" builds the files. The campaigns set ETCD: "old" is
# Debian 12's 3.4.23, and "new" the version in go.mod.
name: etcd
networks:
  - {name: lan, gateway: true}
guests:
  - name: g[1-3]
    memory: 256MiB
    accel: tcg # works on every machine; remove it to use KVM
    kernel: ../../../build/quick/vmlinuz
    initrd: ../../../build/quick/etcd-$ETCD.img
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
        # "api PATH JSON" calls this guest's member.
        cat >/bin/api <<'END'
        #!/bin/sh
        exec timeout "${PATIENCE:-10}" wget -q -O - --post-data "$2" "http://127.0.0.1:2379/v3/$1"
        END
        chmod +x /bin/api
        while true; do
          etcd --name "$(hostname)" --data-dir /data/etcd --logger zap --log-level error \
            --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "http://$(hostname):2380" \
            --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
            --initial-cluster g1=http://g1:2380,g2=http://g2:2380,g3=http://g3:2380 \
            --heartbeat-interval 300 --election-timeout 2000 --pre-vote --snapshot-count 5
        done
