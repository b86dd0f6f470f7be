# Alert rules for one installation of Fermata. The annotation "runbook" is relative to /usr/share/doc/fermata.
#
# Rules about the site drop the label "instance", so a silence outlasts a change of the leader. Rules about events also
# look at the age of the process, because increase() misses what has happened before the first scrape.

groups:
  - name: fermata
    rules:
      # How long a cluster may run without a checkpoint, whatever its schedule.
      - record: fermata:work_at_risk:limit_seconds
        expr: vector(86400)

      - alert: FermataDaemonDown
        expr: up{job=~"fermata-.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          runbook: docs/alerts.md#fermatadaemondown

      - alert: FermataDaemonNotReady
        expr: fermata_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The daemon at {{ $labels.instance }} cannot work.
          runbook: docs/alerts.md#fermatadaemonnotready

      - alert: FermataNoLeader
        expr: absent(fermata_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No coordinator leads, so nothing is checkpointed or recovered.
          runbook: docs/alerts.md#fermatanoleader

      - alert: FermataNodeLost
        expr: max by (node) (fermata_node_lost)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has no lease.
          runbook: docs/alerts.md#fermatanodelost

      - alert: FermataClusterFailed
        expr: sum by (cluster) (fermata_cluster_failed) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has failed, and has not been recovered.
          runbook: docs/alerts.md#fermataclusterfailed

      - alert: FermataClusterDegraded
        expr: sum by (cluster) (fermata_cluster_degraded) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A guest of cluster {{ $labels.cluster }} is paused, waits for its data, or cannot be stopped.
          runbook: docs/alerts.md#fermataclusterdegraded

      - alert: FermataClusterWaiting
        expr: max(fermata_clusters{state="waiting"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Clusters have been waiting for an hour, since a node has left.
          runbook: docs/alerts.md#fermataclusterwaiting

      - alert: FermataCheckpointOld
        expr: |
          max by (cluster) (
            fermata_cluster_most_work_at_risk_seconds{level="stable"} or fermata_cluster_work_at_risk_seconds{level="stable"})
            > scalar(fermata:work_at_risk:limit_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has run for {{ $value | humanizeDuration }} without a checkpoint.
          runbook: docs/alerts.md#fermatacheckpointold

      - alert: FermataCheckpointOverdue
        expr: |
          max by (cluster, level) (
            fermata_cluster_work_at_risk_seconds > 2 * fermata_cluster_checkpoint_interval_seconds + 5)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} is behind its schedule of {{ $labels.level }} checkpoints.
          runbook: docs/alerts.md#fermatacheckpointoverdue

      - alert: FermataCheckpointsFailing
        expr: max by (cluster) (fermata_cluster_checkpoint_failures) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Automatic checkpoints of cluster {{ $labels.cluster }} keep failing.
          runbook: docs/alerts.md#fermatacheckpointsfailing

      - alert: FermataClusterUnprotected
        expr: max by (cluster) (fermata_cluster_unprotected) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} cannot take transient checkpoints.
          runbook: docs/alerts.md#fermataclusterunprotected

      - alert: FermataDrainFailing
        expr: max by (cluster) (fermata_cluster_drain_failed) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The newest work of cluster {{ $labels.cluster }} does not reach the repository.
          runbook: docs/alerts.md#fermatadrainfailing

      - alert: FermataRepositoryUnavailable
        expr: max by (node) (fermata_repository_up == 0 or fermata_node_without_repository)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The repository does not answer on {{ or $labels.node "the leader" }}.
          runbook: docs/alerts.md#fermatarepositoryunavailable

      - alert: FermataRepositoryFull
        expr: |
          min(fermata_repository_free_bytes / fermata_repository_capacity_bytes) < 0.1
            or min(fermata_repository_free_files / fermata_repository_capacity_files) < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Only {{ $value | humanizePercentage }} of the file system or quota of the repository is free.
          runbook: docs/alerts.md#fermatarepositoryfull

      - alert: FermataRepositoryNotVerified
        expr: |
          time() - max(fermata_repository_verified_timestamp_seconds) > 8 * 86400
            unless time() - max(fermata_repository_created_timestamp_seconds) < 8 * 86400
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: No regular verification of the repository has succeeded for eight days.
          runbook: docs/alerts.md#fermatarepositorynotverified

      - alert: FermataRepositoryDamaged
        expr: |
          max(increase(fermata_events_total{kind="damage"}[25h]) > 0
            or (fermata_events_total{kind="damage"} > 0
              and ignoring (kind) time() - process_start_time_seconds < 25 * 3600))
        labels: {severity: critical}
        annotations:
          summary: A damaged checkpoint has been found.
          runbook: docs/alerts.md#fermatarepositorydamaged

      - alert: FermataPurgeNear
        expr: |
          max(increase(fermata_events_total{kind="purge-near"}[25h]) > 0
            or (fermata_events_total{kind="purge-near"} > 0
              and ignoring (kind) time() - process_start_time_seconds < 25 * 3600))
        labels: {severity: critical}
        annotations:
          summary: A purge may soon remove files that checkpoints need.
          runbook: docs/alerts.md#fermatapurgenear

      - alert: FermataDutyFailing
        expr: max by (duty) (fermata_duty_failing) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The leader's work "{{ $labels.duty }}" keeps failing, or hangs.
          runbook: docs/alerts.md#fermatadutyfailing

      - alert: FermataCertificateExpiring
        expr: |
          (fermata_certificate_expiry_timestamp_seconds{certificate="own"}
            or min by (certificate) (fermata_certificate_expiry_timestamp_seconds{certificate="authority"})
            or min by (node) (fermata_node_certificate_expiry_timestamp_seconds)) - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ or $labels.node $labels.instance "the authority" }} expires within 30 days.
          runbook: docs/alerts.md#fermatacertificateexpiring
