# A member that was cut off catches up from a snapshot, and then sends its watchers events that they have already seen
# (https://github.com/etcd-io/etcd/issues/15271). With --set ETCD=new, the trials pass.
vars: {ETCD: old}
spec: clusters/etcd.yaml
ready:
  - name: etcd takes writes
    run: api kv/put '{"key":"eA=="}'
setup:
  - name: watch a key, and see it change
    in: g3
    run: |
      body='{"create_request":{"key":"dw=="}}'
      request="POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${#body}\r\n\r\n$body"
      ( (printf "$request"; sleep 1d) | nc 127.0.0.1 2379) >/tmp/events 2>&1 &
      until grep -q created /tmp/events; do sleep 1; done
      for i in 1 2 3; do api kv/put '{"key":"dw=="}'; done
load:
  # A member that starts forgets the log before its last snapshot. Otherwise, this would take 5,000 writes.
  - name: write, and start etcd again
    in: not g3
    timeout: 3m
    run: |
      write() { until api kv/put '{"key":"eA=="}'; do sleep 1; done; }
      for i in 1 2 3 4 5 6 7 8; do write; done
      killall -KILL etcd
      write
duration: load
plans:
  - name: the watcher's member is cut off
    faults:
      - {kind: partition, guests: g3, for: 3m}
heal:
  - name: the watcher sees a new change
    in: g3
    timeout: 3m
    run: api kv/put '{"key":"dw==","value":"bGFzdA=="}' && grep -q bGFzdA== /tmp/events
checks:
  - name: revisions only grow
    in: g3
    run: |
      grep -o 'mod_revision":"[0-9]*' /tmp/events | tr -dc '0-9\n' |
        awk '$1 <= last {print "revision " $1 " follows " last; exit 1} {last = $1}'
repeat: 3
confirm: 0
