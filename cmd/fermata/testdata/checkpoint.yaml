id: demo@1
cluster: demo
epoch: 1
level: stable
label: before upgrade
created: "2023-11-14T22:13:22Z"
qemu_version: 7.2.22
cut: coloured
max_pause_ms: 4.1
max_silent_ms: 4.7
skew_ms: 1.25
resumed_ms: 8.4
durable_ms: 1900
commit_ms: 60
estimate_ms: 0
raw_bytes: 805306368
non_zero_bytes: 209715200
unique_bytes: 157286400
new_bytes: 41943040
stored_bytes: 62914560
frames_recorded: 3
channels_recorded: true
networks:
  - lan
bypassed:
  - theirs
off_fabric:
  - b
frames_discarded: 0
frames_missing: 2
taken_bytes: 0
damage: ""
warnings: []
max_lost_ms: 61
memory_bytes: 671088640
memory_on_disk_bytes: 16777216
disk_bytes: 134217728
disk_read_bytes: 41943040
guests:
  - name: a
    node: node1
    stopped: "2023-11-14T22:13:22Z"
    pause_ms: 3.55
    silent_ms: 3.87
    gate_ms: 0.01
    stop_ms: 0.48
    devices_ms: 2
    memory_ms: 0
    channels_ms: 0.09
    resume_ms: 0.2
    raw_bytes: 536870912
    non_zero_bytes: 146800640
    frames_recorded: 3
    undrained_nics: 0
    bypass_dropped: 0
    confidential_bytes: 65536
    mode: live
    mode_reason: ""
    phases_us:
      gate: 10
      drain: 300
      stop: 480
      devices: 2000
      rearm: 320
      memory: 0
      disks: 0
      channels: 90
      continue: 200
      reclaim: 300
      other: 160
    early_us: 0
    wait_us: 10
    arm_us: 9000
    write_faults: 120
    longest_wait_us: 90
    copied_in_pause_bytes: 65536
    peak_buffer_bytes: 1048576
    taken_bytes: 25165824
    disk_bytes: 134217728
    disk_read_bytes: 41943040
    disks_reason: ""
    disks_full_reason: 'scratch: it was resized from 1073741824 to 2147483648 bytes'
    memory_bytes: 402653184
    memory_on_disk_bytes: 16777216
    lost_ms: 61
    fault_wait_ms: 4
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
  - name: b
    node: node2
    stopped: "2023-11-14T22:13:22.001Z"
    pause_ms: 4.1
    silent_ms: 4.7
    gate_ms: 0.3
    stop_ms: 0.5
    devices_ms: 2.1
    memory_ms: 0.6
    channels_ms: 0
    resume_ms: 0.2
    raw_bytes: 268435456
    non_zero_bytes: 62914560
    frames_recorded: 0
    undrained_nics: 1
    bypass_dropped: 0
    confidential_bytes: 0
    mode: stop
    mode_reason: 'guest memory cannot be tracked: device net0 (vhost-user-net-pci): another process writes guest memory'
    phases_us:
      gate: 300
      drain: 0
      stop: 500
      devices: 2100
      rearm: 0
      memory: 600
      disks: 300
      channels: 0
      continue: 200
      reclaim: 150
      other: 250
    early_us: 1200
    wait_us: 300
    arm_us: 0
    write_faults: 0
    longest_wait_us: 0
    copied_in_pause_bytes: 0
    peak_buffer_bytes: 0
    taken_bytes: 0
    disk_bytes: 0
    disk_read_bytes: 0
    disks_reason: ""
    disks_full_reason: ""
    memory_bytes: 268435456
    memory_on_disk_bytes: 0
    disks: []
