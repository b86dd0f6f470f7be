cluster: demo
checkpoint:
  every: auto
  interval_ms: 563900
  mtbf: 24h0m0s
  keep:
    last: 3
    hourly: 0
    daily: 7
    weekly: 0
    labelled: true
  last: "2023-11-14T22:13:24Z"
  next: "2023-11-14T22:22:47.9Z"
  cost_ms: 1840
  failures: 2
  reason: 'node node2: persist: no space left'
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
