checkpoint_id: demo@1
dry_run: true
restart_ms: 0
frames_injected: 0
plan:
  - guest: a
    node: node1
    memory_bytes: 536870912
    vcpus: 1
  - guest: b
    node: node2
    memory_bytes: 268435456
    vcpus: 2
skipped:
  - 'demo@2: pack 1c: missing'
clock_stepped: false
clock_not_stepped: []
not_ended: []
firmware_replaced: []
memory_missing: []
warnings: []
