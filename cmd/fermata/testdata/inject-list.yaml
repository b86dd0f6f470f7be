faults:
  - id: bit
    cluster: demo
    kind: flip
    keys:
      guests: a
      seed: "1"
    state: ended
    begun: "2023-11-14T22:13:20Z"
    by: operator ada
    hits: 1
    details:
      - 'a: bit 3 of 0x1000'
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
