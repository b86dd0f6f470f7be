name: other
state: broken
reason: 'start: node2 does not answer'
epoch: 9
created: "2023-11-14T22:13:20Z"
guests: []
uplinks: []
spec_yaml: ""
leftovers: []
checkpoint_schedule:
  every: ""
  interval_ms: 0
  mtbf: ""
  keep:
    last: 0
    hourly: 0
    daily: 0
    weekly: 0
    labelled: false
  last: null
  next: null
  cost_ms: 0
  failures: 0
  reason: ""
desired_state: stopped
recovery:
  mode: ""
  on: []
  attempts: 0
  back_off: ""
  reset_after: ""
  fence: ""
  fencing: off
  phase: ""
  failure: ""
  reason: ""
  attempts_made: 0
  next: null
