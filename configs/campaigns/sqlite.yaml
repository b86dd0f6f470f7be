# "fermata campaign crashes" checks what a power cut leaves of a database. With synchronous=OFF, some states are corrupt,
# as https://sqlite.org/pragma.html#pragma_synchronous warns. With --set SYNC=EXTRA, all are sound.
vars: {SYNC: "OFF"}
spec:
  name: sqlite
  networks: [{name: lan, gateway: true}]
  guests:
    - name: g1
      memory: 128MiB
      accel: tcg # works on every machine; remove it to use KVM
      kernel: ../../build/quick/vmlinuz # "go run ./experiments/faults -build" builds the files
      initrd: ../../build/quick/sqlite.img
      cmdline: >-
        console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off rodata=off
        initcall_blacklist=tracer_init_tracefs,trace_eval_init,slab_sysfs_init,ftrace_check_for_weak_functions
      nics: [{network: lan}]
      disks: [{name: data, path: ../../build/quick/ext4.raw, format: raw, no_flush: true}]
      cloud_init: true
strict: true
ready:
  - run: ls /data
setup:
  - name: open three accounts, each on a page of its own
    run: |
      sqlite3 /data/bank "create table a(n); create table b(n); create table c(n);
        insert into a values(100); insert into b values(0); insert into c values(0)"
      sync
      # The kernel writes changed pages at once, instead of after 30 s. It flushes none.
      echo 1 >/proc/sys/vm/dirty_expire_centisecs; echo 10 >/proc/sys/vm/dirty_writeback_centisecs
      mount -o remount,commit=300 /data
load:
  - name: transfer money
    run: |
      while true; do
        echo "pragma synchronous=$SYNC; begin; update a set n=n-2; update b set n=n+1; update c set n=n+1; commit;"
        echo "select 'committed';"
        sleep 0.3
      done | sqlite3 /data/bank >/dev/console
draw:
  plans: 100
  from:
    - {kind: power-cut, guests: g1, when: ^committed, at: 300ms..700ms, for: 1s}
heal:
  - {run: ls /data, timeout: 5m}
checks:
  - name: no money is lost
    run: |
      found=$(sqlite3 /data/bank "pragma integrity_check; select a.n + b.n + c.n from a, b, c" | xargs)
      echo "$found"
      test "$found" = "ok 100"
