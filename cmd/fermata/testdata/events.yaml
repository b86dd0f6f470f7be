events:
  - number: 1
    time: "2023-11-14T22:13:20Z"
    kind: node-lost
    cluster: ""
    node: node2
    guest: ""
    text: not heard from
    operation: null
  - number: 2
    time: "2023-11-14T22:13:20Z"
    kind: guest-panicked
    cluster: demo
    node: node1
    guest: a
    text: its kernel panicked
    operation: null
  - number: 3
    time: "2023-11-14T22:13:21Z"
    kind: recovery-done
    cluster: demo
    node: ""
    guest: ""
    text: restarted from demo@1; up to 42s of work are lost
    operation:
      id: recovery-a
      kind: recovery
      cluster: demo
      node: ""
      by: automatic
      begun: "2023-11-14T22:13:20Z"
      duration_ms: 1234.567
      state: done
      text: restarted from demo@1; up to 42s of work are lost
      error_class: ""
      checkpoint_id: demo@1
