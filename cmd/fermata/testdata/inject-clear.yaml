faults:
  - id: split
    cluster: demo
    kind: partition
    keys:
      for: 1.5s
      guests: a
      one-way: "true"
      seed: "2"
    links:
      - from: a
        to: b
    state: ended
    begun: "2023-11-14T22:13:21Z"
    by: operator ada
    hits: 42
silent_nodes: []
