# Alert rules for Quorate. A cluster is a Prometheus job, or one value of a label
# `cluster` within a job. The job's name must contain "quorate", so that the rules leave other servers alone.
# `alerts_test.yml` has examples: `promtool test rules alerts_test.yml`.
groups:
  - name: quorate
    rules:
      - alert: QuorateMemberDown
        expr: up{job=~".*quorate.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member does not answer.
          description: >-
            {{ $labels.instance }} has not answered for 5 minutes. The cluster can lose fewer others now.

      - alert: QuorateNoMajority
        expr: >
          sum by (job, cluster) (up{job=~".*quorate.*"})
          <= count by (job, cluster) (up{job=~".*quorate.*"}) / 2
          unless max by (job, cluster) (quorate_witness_in_use{job=~".*quorate.*"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost its majority.
          description: "Only {{ $value }} members of {{ $labels.job }} answer. Nothing can be written."

      - alert: QuorateNoLeader
        expr: etcd_server_has_leader{job=~".*quorate.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member knows no leader.
          description: "{{ $labels.instance }} has known no leader for a minute. It answers stale reads only."

      - alert: QuorateWitnessUnusable
        expr: quorate_witness_unusable{job=~".*quorate.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The witness is unreachable.
          description: "{{ $labels.instance }} cannot use the witness, so it cannot take over. See `quorate witness status`."

      - alert: QuorateRunningOnWitness
        expr: max by (job, cluster) (quorate_witness_in_use{job=~".*quorate.*"}) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The cluster runs on one copy, or on one site.
          description: "Half of the voters of {{ $labels.job }} are missing. Losing the other half would lose writes."

      - alert: QuorateMemberOutdated
        expr: quorate_witness_member_outdated{job=~".*quorate.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member lacks committed writes and does not serve.
          description: "{{ $labels.instance }} was restored from an older copy, or the other half continued without it. See `quorate doctor`."

      - alert: QuorateLeaderChanges
        expr: >
          max by (job, cluster)
          (increase(etcd_server_leader_changes_seen_total{job=~".*quorate.*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader changes often.
          description: >-
            {{ $labels.job }} has changed its leader {{ $value }} times in 15 minutes. Look at disks and
            network.

      - alert: QuoratePeerDisconnected
        expr: quorate_peer_connected{job=~".*quorate.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Two members do not reach each other.
          description: >-
            {{ $labels.instance }} has no connection to member {{ $labels.member_name }} ({{ $labels.member }}).

      # Members are scraped at different moments, so their latest samples cannot be compared. A member is
      # compared with what the cluster had committed a minute ago, and with its own commit index. The offset
      # must be at least the scrape interval.
      - alert: QuorateMemberBehind
        expr: >
          (max by (job, cluster) (quorate_commit_index{job=~".*quorate.*"} offset 1m)
          - on (job, cluster) group_right quorate_applied_index{job=~".*quorate.*"} > 10000)
          or (quorate_commit_index{job=~".*quorate.*"} - quorate_applied_index{job=~".*quorate.*"} > 10000)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member does not keep up.
          description: "{{ $labels.instance }} lacks {{ $value }} entries that are committed."

      - alert: QuorateMemberRefused
        expr: increase(quorate_impostors_refused_total{job=~".*quorate.*"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A member returned with lost or outdated data.
          description: >-
            {{ $labels.instance }} has refused a member whose data is not what it was. Its log names it:
            replace that member.

      - alert: QuorateAlarm
        expr: max by (job, cluster) (quorate_alarms{job=~".*quorate.*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: An alarm is active, and writes are rejected.
          description: "`quorate alarm list` says which one {{ $labels.job }} has: NOSPACE, or CORRUPT."

      - alert: QuorateStoreDamaged
        expr: quorate_store_damaged{job=~".*quorate.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: A member's store has a corrupt block.
          description: "{{ $labels.instance }} cannot repair it from other members. Run `quorate doctor`."

      - alert: QuorateRepairBlocked
        expr: quorate_state_repair_blocked{job=~".*quorate.*"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A member cannot repair its store.
          description: "{{ $labels.instance }} serves nothing, because no majority agrees on a copy. Run `quorate doctor`."

      - alert: QuorateRepairSlow
        expr: quorate_repair_in_progress{job=~".*quorate.*"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A repair has lasted 30 minutes.
          description: "`quorate status` shows what {{ $labels.instance }} is waiting for."

      - alert: QuorateRepeatedRepairs
        expr: quorate_repairs_recent{job=~".*quorate.*"} >= 3
        labels: {severity: warning}
        annotations:
          summary: A member needed three repairs in 24 hours.
          description: "The disk or memory of {{ $labels.instance }} is probably failing."

      - alert: QuorateHistoryConflict
        expr: quorate_history_conflicts{job=~".*quorate.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: A member's history conflicts with the cluster's.
          description: "{{ $labels.instance }} refuses a member of another history. Run `quorate doctor`."

      - alert: QuorateKeptData
        expr: quorate_kept_data{job=~".*quorate.*"} > 0
        labels: {severity: warning}
        annotations:
          summary: A member keeps data that may have writes which the cluster lacks.
          description: "`quorate doctor` shows where {{ $labels.instance }} keeps it. Inspect it with `quorate diff`."

      - alert: QuorateScrubOverdue
        expr: quorate_scrub_overdue{job=~".*quorate.*"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A member's data is not being verified.
          description: "{{ $labels.instance }} has completed no scrub for twice its interval."

      - alert: QuorateDiskFull
        expr: quorate_disk_full{job=~".*quorate.*"} > 0
        labels: {severity: critical}
        annotations:
          summary: A member's disk is full.
          description: "The cluster cannot rely on {{ $labels.instance }} until you free space or enlarge its disk."

      - alert: QuorateQuotaNearlyReached
        expr: >
          (etcd_mvcc_db_total_size_in_bytes{job=~".*quorate.*"} - quorate_quota_exempt_bytes{job=~".*quorate.*"}
          or etcd_mvcc_db_total_size_in_bytes{job=~".*quorate.*"})
          / (etcd_server_quota_backend_bytes{job=~".*quorate.*"} > 0) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The store has nearly reached its quota.
          description: >-
            {{ $labels.instance }} has used {{ $value | humanizePercentage }}. At 100% writes are refused:
            delete, compact, defragment.

      - alert: QuorateDiskStalls
        expr: increase(quorate_disk_stalls_total{job=~".*quorate.*"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A disk did not answer for half an election timeout.
          description: "The log of {{ $labels.instance }} had to wait. A leader hands over because of that."

      - alert: QuorateSlowDisk
        expr: >
          histogram_quantile(0.99, sum by (job, cluster, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*quorate.*"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes of the log are slow.
          description: "The 99th percentile is {{ $value | humanizeDuration }} at {{ $labels.instance }}."

      - alert: QuorateSlowWrites
        expr: >
          histogram_quantile(0.99, sum by (job, cluster, instance, le)
          (rate(quorate_commit_latency_seconds_bucket{job=~".*quorate.*"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes are slow.
          description: "The 99th percentile is {{ $value | humanizeDuration }} at {{ $labels.instance }}."

      - alert: QuorateSlowNetwork
        expr: >
          histogram_quantile(0.99, sum by (job, cluster, instance, To, le)
          (rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*quorate.*"}[5m])))
          * on (job, cluster, instance, To) group_left (member_name)
          label_replace(quorate_peer_connected{job=~".*quorate.*"} >= bool 0, "To", "$1", "member", "(.+)")
          > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The network between two members is slow.
          description: >-
            {{ $labels.instance }} waits {{ $value | humanizeDuration }} for an answer of member
            {{ $labels.member_name }} ({{ $labels.To }}).

      - alert: QuorateFailedCalls
        expr: >
          sum by (job, cluster, instance) (rate(grpc_server_handled_total{job=~".*quorate.*",
          grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (job, cluster, instance) (rate(grpc_server_handled_total{job=~".*quorate.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Many calls fail.
          description: "{{ $value | humanizePercentage }} of the calls to {{ $labels.instance }} fail."

      - alert: QuorateCertificateExpires
        expr: >-
          label_replace(quorate_tls_ca_expires_seconds{job=~".*quorate.*"}, "certificate", "ca", "", "") < 7 * 86400
          or quorate_tls_expires_seconds{job=~".*quorate.*"} < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within a week.
          description: >-
            {{ if $labels.certificate }}A CA{{ else }}The certificate{{ end }} of {{ $labels.instance }}
            (to: {{ $labels.to }}) has {{ $value | humanizeDuration }} left.
            New files are read without a restart.

      - alert: QuorateOpenFiles
        expr: process_open_fds{job=~".*quorate.*"} / process_max_fds{job=~".*quorate.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member is near its open file limit.
          description: >-
            {{ $labels.instance }}: {{ $value | humanizePercentage }}. Clients beyond that have to wait:
            raise LimitNOFILE.

      # The leader writes the backup. These rules aggregate over the cluster, so that a change of leader does
      # not reset them.
      - alert: QuorateBackupStale
        expr: max by (job, cluster) (quorate_backup_seconds_behind{job=~".*quorate.*"}) > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The backup is out of date.
          description: >-
            The last {{ $value | humanizeDuration }} of {{ $labels.job }} cannot be restored. See the leader's
            log and docs/operations/troubleshooting.md.

      - alert: QuorateBackupNotRunning
        expr: >
          count by (job, cluster) (quorate_backup_failures_total{job=~".*quorate.*"})
          unless count by (job, cluster) (quorate_backup_seconds_behind{job=~".*quorate.*"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: No member writes the backup.
          description: >-
            {{ $labels.job }} has no leader, or its leader was started without --backup-to.

      - alert: QuorateBackupFailing
        expr: sum by (job, cluster) (increase(quorate_backup_failures_total{job=~".*quorate.*"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes to the backup keep failing.
          description: "The log of the leader of {{ $labels.job }} has the error. See docs/operations/troubleshooting.md."

      - alert: QuorateBackupGap
        expr: max by (job, cluster) (quorate_backup_gaps{job=~".*quorate.*"}) > 0
        labels: {severity: warning}
        annotations:
          summary: Some revisions cannot be restored.
          description: >-
            Gaps in the backup of {{ $labels.job }}: {{ $value }}. `quorate backup status` lists them.

      # Followers count too: one whose share is not mounted does not find the leader's timeline.
      - alert: QuorateBackupLoss
        expr: increase(quorate_backup_losses_total{job=~".*quorate.*"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Objects are missing from the backup, or corrupt.
          description: >-
            The log of {{ $labels.instance }} has the error. Check that its --backup-to is mounted, and run
            `quorate backup verify`.

      # The keys differ during the rolling restart that changes them.
      - alert: QuorateBackupKeysDiffer
        expr: count by (job, cluster) (count by (job, cluster, key) (quorate_backup_key_info{job=~".*quorate.*"})) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The members do not encrypt the backup with the same key.
          description: "The backup of {{ $labels.job }} stops when a member without the key leads. `quorate doctor` names the members."

      - alert: QuorateEmptyStart
        expr: max by (job, cluster) (quorate_backup_empty_start{job=~".*quorate.*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: The cluster started empty, but its backup has earlier data.
          description: "{{ $labels.job }} may have lost its volumes. `quorate doctor` says how to restore the data."

      # Clients reconnect after a failover, so only disconnections that continue are reported.
      - alert: QuorateZooKeeperDisconnects
        expr: >
          sum by (job, cluster, instance, reason) (rate(quorate_zookeeper_disconnects_total{job=~".*quorate.*",
          reason=~"memory|unavailable|future_zxid|occupied"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A member keeps disconnecting ZooKeeper clients.
          description: "The log of {{ $labels.instance }} names the clients. Reason: {{ $labels.reason }}."

      # 4xx is not a failure: a read of a missing key returns 404.
      - alert: QuorateConsulFailedRequests
        expr: >
          sum by (job, cluster, instance) (rate(quorate_consul_requests_total{job=~".*quorate.*", class="5xx"}[5m]))
          / sum by (job, cluster, instance) (rate(quorate_consul_requests_total{job=~".*quorate.*"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Many Consul requests fail.
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail."

      # Only the leader counts checks, and the others report 0. Looking back two minutes keeps an election from
      # resetting the alert. With fewer than ten checks, one failed service could trigger it.
      - alert: QuorateServiceChecksCritical
        expr: >
          max_over_time((max by (job, cluster) (
          sum by (job, cluster, instance) (quorate_consul_checks{job=~".*quorate.*", status="critical"})
          / (sum by (job, cluster, instance) (quorate_consul_checks{job=~".*quorate.*"}) >= 10)
          ))[2m:30s]) >= 0.9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Nearly all service checks are critical.
          description: "{{ $labels.job }} may be cut off from its services. Run `quorate services`."

      - alert: QuorateServiceChecksDelayed
        expr: >
          max by (job, cluster) (quorate_consul_check_delay_seconds{job=~".*quorate.*"}) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Service checks run late.
          description: "Checks in {{ $labels.job }} wait {{ $value | humanizeDuration }}, so failures are noticed late."

      - alert: QuorateServiceChecksDelegated
        expr: >
          rate(quorate_consul_checks_delegated_total{job=~".*quorate.*"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The leader cannot reach services that another member reaches.
          description: "Check the routes and the firewall of {{ $labels.instance }}."

      - alert: QuorateAuditLogIncomplete
        expr: >
          increase(quorate_audit_dropped_lines_total{job=~".*quorate.*"}[15m]) > 0
          or quorate_audit_stalled_seconds{job=~".*quorate.*"} >= 10
        labels: {severity: warning}
        annotations:
          summary: The audit log is blocked or has dropped lines.
          description: "Check the disk or the reader of the audit log of {{ $labels.instance }}."
