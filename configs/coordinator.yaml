# Configuration of a coordinator: fermata coordinator --config /etc/fermata/coordinator.yaml
# Run two or three coordinators with the same etcd. One leads, the others stand by.

listen: # for operators and agents; the unix socket is for operators on this machine
  - 192.0.2.1:7410
  - unix:/run/fermata/coordinator.sock
advertise: 192.0.2.1:7410 # address that the other coordinators give to callers while this one leads

repository: /shared/fermata # on the shared filesystem, at the same path on all nodes; create it with fermata repo create
# repository_key_file: /etc/fermata/repository.key # if the repository is encrypted
# repository_key_command: vault kv get -field=key secret/fermata # or a command that prints the key

certificate: /etc/fermata/coordinator.crt # fermata certs issue --role coordinator --name head1
key: /etc/fermata/coordinator.key
ca: /etc/fermata/ca.crt

etcd: # with a single coordinator, you can use "embedded: /var/lib/fermata/etcd" instead
  endpoints:
    - https://192.0.2.1:2379
    - https://192.0.2.2:2379
    - https://192.0.2.3:2379
  certificate: /etc/fermata/etcd-client.crt
  key: /etc/fermata/etcd-client.key
  ca: /etc/fermata/etcd-ca.crt
  # username: fermata # if etcd requires a user, whose role needs read and write permission below prefix (default /fermata)
  # password_file: /etc/fermata/etcd.password # readable only by its owner; do not put the password into an endpoint's address
  leader_ttl: 10s # how long to wait before replacing a dead leader
  # compact_after: 10m # the leader compacts the history of all of etcd to this age; by default only if etcd has no other
  #                    # keys. Its user needs the role root. Otherwise give etcd --auto-compaction-retention=10m

# writers: 32 # how many nodes may write checkpoints at the same time, for all clusters together; default: all nodes.
#             # While a node waits for its turn, it keeps pages that its guests overwrite in memory (capture_mib in agent.yaml)

node_lease_ttl: 10s # how long after its last message a node counts as alive; the same on all coordinators

# fence: # cuts off a lost node before its fenced clusters are restarted; the name of the node is the last argument
#   command: [/etc/fermata/power-off]
#   timeout: 30s

# job_expiry: 720h # how long to keep the checkpoints of an unfinished batch job after its last attempt

# What all batch jobs of one user may have together. Each limit is off by default.
# job_limits:
#   clusters: 200 # that run or can be continued
#   checkpoints: 1000
#   repository_mib: 10TiB # of checkpoints, before deduplication and compression
#   overlay_mib: 2TiB # the sum of the quotas of all writable disks; each of them then needs a quota or a size
#   transient: 1s # for each job: the shortest time between two transient checkpoints
#   tier_mib: 64GiB # for each job: what its newest transient checkpoint may need in the tiers

# verify: {every: 24h, part: 1/7} # read a seventh of the repository each day; the result is an event

# purge_age: 30d # if your site purges old files on the repository's filesystem: store needed data again before it is that old

# upkeep_calls_per_s: 500 # limit for the metadata calls of sweeps, retention, verifications and renewals

# on_event: # commands that get an event as JSON on standard input; docs/monitoring.md lists the kinds
#   - events: [recovery-done, recovery-needed, crash-loop, recovery-abandoned, damage, checkpoint-failed]
#     command: [/etc/fermata/mail-event, ops@example.org]
#     timeout: 30s
#   - events: [node-lost, node-back]
#     command: [/etc/fermata/post-event, /etc/fermata/webhook.curl]

# metrics: # for Prometheus and health checks; see docs/monitoring.md. Default: off
#   listen: 192.0.2.1:7490
#   plaintext: false # no TLS; only on loopback
#   pprof: false     # serve /debug/pprof/ to operators

# traces: # where to send spans, with OTLP over gRPC. Default: off
#   endpoint: https://collector:4317 # or http://127.0.0.1:4317, or unix:PATH
#   ca: /etc/fermata/collector-ca.crt # default: the authorities of the system

# The page for browsers that have a certificate; see docs/web.md. It is served only under the hosts of the
# coordinator's certificate (--host), and fermata coordinator --check prints its URL. Default: off.
# web:
#   listen: 192.0.2.1:7480

timeouts: # if a step makes no progress for this long, the operation is aborted; guests keep running
  prepare: 1m # plus 0.2 s for each GiB of the guests on a node
  cut: 1m     # for the whole step, on top of the pause budget
  persist: 2m
  create: 2m
  status: 3s # for a node to report its state; the former name of this key, describe, still works
