clusters:
  - name: demo
    state: degraded
    reason: guest b on node node2 has ended (it powered itself off)
    epoch: 2
    created: "2023-11-14T22:13:21.5Z"
    guests:
      - name: a
        cluster: demo
        node: node1
        state: running
        memory_bytes: 536870912
        vcpus: 1
        pid: 4242
        adopted: false
        nics:
          - name: net0
            network: lan
            mac: 52:54:00:00:00:01
            frames_received: 1200
            frames_sent: 1100
            frames_dropped: 4
            frames_held: 2
            frames_recorded: 3
            frames_injected: 0
            frames_spoofed: 0
            drops:
              giant: 0
              runt: 1
              stalled: 3
            bridge: ""
            transport: kernel
            frames_reordered: 4
          - name: net1
            network: theirs
            mac: 52:54:00:00:00:02
            frames_received: 8
            frames_sent: 9
            frames_dropped: 0
            frames_held: 0
            frames_recorded: 0
            frames_injected: 0
            frames_spoofed: 0
            drops: null
            bridge: office
            transport: ""
            frames_reordered: 0
        epoch: 2
        reason: ""
        ended: null
        disk_missing_bytes: 0
      - name: b
        cluster: demo
        node: node2
        state: dead
        memory_bytes: 268435456
        vcpus: 2
        pid: 4243
        adopted: false
        nics: []
        epoch: 2
        reason: it powered itself off
        ended: "2023-11-14T22:13:26Z"
        disk_missing_bytes: 0
    uplinks:
      - network: lan
        node: node1
        bridge: office
        outside: hold-until-durable
        frames_received: 70
        frames_sent: 60
        frames_waiting: 5
        frames_dropped: 1
        frames_spoofed: 0
    spec_yaml: |
      name: demo
      guests:
        - name: a
    leftovers:
      - name: a
        cluster: demo
        node: node3
        state: running
        memory_bytes: 0
        vcpus: 0
        pid: 0
        adopted: false
        nics: []
        epoch: 1
        reason: ""
        ended: null
        disk_missing_bytes: 0
    checkpoint_schedule:
      every: auto
      interval_ms: 563900
      mtbf: 24h0m0s
      keep:
        last: 3
        hourly: 0
        daily: 7
        weekly: 0
        labelled: true
      last: "2023-11-14T22:13:24Z"
      next: "2023-11-14T22:22:47.9Z"
      cost_ms: 1840
      failures: 2
      reason: 'node node2: persist: no space left'
    desired_state: running
    recovery:
      mode: ask
      on:
        - node-lost
        - guest-panicked
      attempts: 3
      back_off: 10s
      reset_after: 10m0s
      fence: auto
      fencing: off
      phase: ""
      failure: ""
      reason: ""
      attempts_made: 0
      next: null
  - name: other
    state: broken
    reason: 'start: node2 does not answer'
    epoch: 9
    created: "2023-11-14T22:13:20Z"
    guests: []
    uplinks: []
    spec_yaml: ""
    leftovers: []
    checkpoint_schedule:
      every: ""
      interval_ms: 0
      mtbf: ""
      keep:
        last: 0
        hourly: 0
        daily: 0
        weekly: 0
        labelled: false
      last: null
      next: null
      cost_ms: 0
      failures: 0
      reason: ""
    desired_state: stopped
    recovery:
      mode: ""
      on: []
      attempts: 0
      back_off: ""
      reset_after: ""
      fence: ""
      fencing: off
      phase: ""
      failure: ""
      reason: ""
      attempts_made: 0
      next: null
