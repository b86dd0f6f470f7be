id: checkpoint-c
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
