# Drawn faults against a small replicated register. It passes, unless --set BUG=... plants no-write-back, overwrite or
# ignore-error. Each of them needs a fault at the right moment, which "fermata campaign shrink" then singles out.
#
# The moments are numbers of messages and lines of a console. Unlike times, they mean the same on a slow machine.
vars: {BUG: none, PATIENCE: 100ms, GAP: 50ms}
spec: clusters/register.yaml
ready:
  - expect: register is ready
setup:
  - {in: g1, type: load 3 0s, expect: ok done}
  - {type: patience $PATIENCE, expect: ok patient}
  - {type: plant $BUG, expect: ok planted, forbid: ^error}
load:
  - {name: no stale read, in: g1, type: load 3 $GAP, expect: ok done, forbid: STALE READ, check: true}
duration: load
draw:
  plans: 100
  faults: 1..3
  from:
    - {kind: drop, guests: any, one-way: true, port: 7000, skip: 0..2, count: 1..2, for: 5s}
    - {kind: delay, guests: any, one-way: true, port: 7000, skip: 0..2, count: 1, delay: 150ms..400ms, for: 5s}
    - {kind: duplicate, guests: any, port: 7000, skip: 0..2, for: 5s}
    - {kind: disk-error, guests: g2, disk: data, when: ^step 1, on: g1, for: 5s}
