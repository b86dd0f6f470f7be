cluster: demo
checkpoint:
  every: 5m
  interval_ms: 0
  mtbf: 24h0m0s
  keep:
    last: 3
    hourly: 0
    daily: 0
    weekly: 2
    labelled: true
  last: null
  next: null
  cost_ms: 0
  failures: 0
  reason: ""
recovery:
  mode: ask
  on:
    - node-lost
    - guest-panicked
  attempts: 3
  back_off: 10s
  reset_after: 10m0s
  fence: auto
  fencing: off
  phase: ""
  failure: ""
  reason: ""
  attempts_made: 0
  next: null
