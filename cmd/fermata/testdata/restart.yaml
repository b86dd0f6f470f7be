checkpoint_id: demo@1
level: stable
dry_run: false
restart_ms: 1234.5
frames_injected: 3
plan:
  - guest: a
    node: node1
    memory_bytes: 536870912
    vcpus: 1
    disks:
      - name: root
        size_bytes: 21474836480
        data_bytes: 100663296
        image: debian
        path: ""
        read_only: false
      - name: scratch
        size_bytes: 2147483648
        data_bytes: 33554432
        image: ""
        path: ""
        read_only: false
      - name: tools
        size_bytes: 629145600
        data_bytes: 0
        image: ""
        path: /srv/images/tools.iso
        read_only: true
  - guest: b
    node: node2
    memory_bytes: 268435456
    vcpus: 2
    disks: []
skipped:
  - 'demo@2: pack 1c: missing'
clock_stepped: false
clock_not_stepped: []
not_ended: []
firmware_replaced: []
memory_missing: []
warnings: []
steps: []
resident_ms: 0
loads: []
