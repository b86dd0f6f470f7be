checkpoints:
  - id: other@9
    cluster: other
    epoch: 9
    level: stable
    label: ""
    created: "2023-11-14T22:13:20Z"
    qemu_version: ""
    cut: coloured
    max_pause_ms: 0
    skew_ms: 0
    resumed_ms: 0
    durable_ms: 0
    estimate_ms: 0
    raw_bytes: 0
    non_zero_bytes: 0
    new_bytes: 0
    stored_bytes: 0
    frames_recorded: 0
    channels_recorded: false
    networks: []
    bypassed: []
    off_fabric: []
    frames_discarded: 0
    frames_missing: 0
    taken_bytes: 0
    damage: 'manifest: digest differs'
    warnings: []
    memory_bytes: 0
    memory_on_disk_bytes: 0
    disk_bytes: 0
    disk_read_bytes: 0
    guests: []
