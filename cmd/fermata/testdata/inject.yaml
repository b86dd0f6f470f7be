id: split
cluster: demo
kind: partition
keys:
  for: 1m0s
  guests: a,c
links:
  - from: a
    to: b
state: active
begun: "2023-11-14T22:13:21Z"
by: operator ada
hits: 0
