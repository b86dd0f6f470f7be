# A leader whose disk stalls does not notice that it has been replaced. It sees no renewals, and revokes a lease that
# its owner keeps renewing (https://github.com/etcd-io/etcd/issues/15247). With --set ETCD=new, the trials pass.
vars: {ETCD: old}
spec: clusters/etcd.yaml
ready:
  - name: etcd takes writes
    run: &write api kv/put '{"key":"eA=="}'
setup:
  - name: grant a lease of 15 s
    in: g1
    run: api lease/grant '{"ID":1,"TTL":15}'
probes:
  leader:
    run: api maintenance/status {} | grep '"member_id":\("[0-9]*"\).*"leader":\1'
load:
  - name: a write, for which the leader needs its disk
    in: leader
    run: *write
  - name: a renewed lease lives
    in: any not leader
    check: true
    timeout: 2m
    run: |
      end=$(($(date +%s) + 32)) renewed=0
      while asked=$(date +%s); [ $asked -lt $end ]; do
        case $(PATIENCE=3 api lease/keepalive '{"ID":1}') in
        *'"TTL"'*) renewed=$asked ;;
        *'"result"'*)
          age=$(($(date +%s) - renewed))
          [ $age -lt 15 ] || exit 125 # this machine was too slow to renew it
          echo "the lease of 15 s is gone $age s after its renewal"
          exit 1 ;;
        esac
        sleep 1
      done
      [ $((end - renewed)) -lt 5 ] || exit 125 # no renewal since the stall
plans:
  - name: the leader's disk stalls
    faults:
      - {kind: disk-stall, guests: leader, disk: data, for: 24s}
repeat: 3
confirm: 0
