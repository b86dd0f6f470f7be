id: split
cluster: demo
kind: reset
keys:
  guests: a
state: ended
begun: "2023-11-14T22:13:21Z"
by: operator ada
hits: 1
