cluster: demo
dry_run: true
existed: true
ended_guests:
  - a
  - b
unconfirmed_guests: []
deleted_checkpoints:
  - demo@1
  - demo@2
  - demo@10
kept_checkpoints: []
freed_bytes: 0
