operations:
  - id: recovery-a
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
  - id: checkpoint-b
    kind: checkpoint
    cluster: demo
    node: ""
    by: operator ada
    begun: "2023-11-14T22:13:22Z"
    duration_ms: 80
    state: failed
    text: the repository is full
    error_class: no-space
    checkpoint_id: ""
  - id: checkpoint-c
    kind: checkpoint
    cluster: demo
    node: ""
    by: operator ada
    begun: "2023-11-14T22:13:23Z"
    duration_ms: 0.5
    state: running
    text: ""
    error_class: ""
    checkpoint_id: ""
