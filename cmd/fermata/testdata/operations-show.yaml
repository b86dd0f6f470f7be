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
