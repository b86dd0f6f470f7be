cluster: demo
dry_run: false
existed: true
ended_guests:
  - a
  - b
unconfirmed_guests:
  - a on node3
deleted_checkpoints: []
kept_checkpoints:
  - demo@1
  - demo@2
  - demo@10
freed_bytes: 0
