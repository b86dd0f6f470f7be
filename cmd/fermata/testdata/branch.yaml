branches:
  - cluster: trial-1
    checkpoint_id: demo@1
    level: stable
    dry_run: false
    restart_ms: 412
    frames_injected: 0
    plan:
      - guest: a
        node: node1
        memory_bytes: 536870912
        vcpus: 1
        disks: []
      - guest: b
        node: node2
        memory_bytes: 268435456
        vcpus: 2
        disks: []
    skipped: []
    clock_stepped: false
    clock_not_stepped: []
    not_ended: []
    firmware_replaced: []
    memory_missing: []
    warnings: []
    steps: []
    resident_ms: 0
    loads: []
  - cluster: trial-2
    checkpoint_id: demo@1
    level: stable
    dry_run: false
    restart_ms: 412
    frames_injected: 0
    plan:
      - guest: a
        node: node1
        memory_bytes: 536870912
        vcpus: 1
        disks: []
      - guest: b
        node: node2
        memory_bytes: 268435456
        vcpus: 2
        disks: []
    skipped: []
    clock_stepped: false
    clock_not_stepped: []
    not_ended: []
    firmware_replaced: []
    memory_missing: []
    warnings: []
    steps: []
    resident_ms: 0
    loads: []
