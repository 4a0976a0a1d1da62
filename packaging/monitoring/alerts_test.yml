# Unit tests of alerts.yml: `promtool test rules alerts_test.yml`. One cluster is well, each other one is in
# trouble.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    name: a cluster that is well
    input_series:
      - {series: 'up{job="quorate", instance="n1"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n2"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n3"}', values: "1x30"}
      - {series: 'etcd_server_has_leader{job="quorate", instance="n1"}', values: "1x30"}
      - {series: 'quorate_commit_index{job="quorate", instance="n1"}', values: "0+100000x30"}
      - {series: 'quorate_applied_index{job="quorate", instance="n1"}', values: "0+100000x30"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate", instance="n1"}', values: "1000000x30"}
      # No quota.
      - series: 'etcd_server_quota_backend_bytes{job="quorate", instance="n1"}'
        values: Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf
      - series: 'quorate_tls_expires_seconds{job="quorate", instance="n1", to="client"}'
        values: "2592000x30"
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate", instance="n1"}', values: "1x20 3x10"}
      - series: 'quorate_peer_connected{job="quorate", instance="n1", member="1a", member_name="n2"}'
        values: "1x30"
      - {series: 'quorate_impostors_refused_total{job="quorate", instance="n1"}', values: "2x30"}
      - {series: 'quorate_alarms{job="quorate", instance="n1"}', values: "0x30"}
      - {series: 'quorate_disk_stalls_total{job="quorate", instance="n1"}', values: "4x30"}
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="0.256"}'
        values: "0+100x30"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="1.024"}'
        values: "0+100x30"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="+Inf"}'
        values: "0+100x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="0.512"}'
        values: "0+100x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="2.048"}'
        values: "0+100x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="+Inf"}'
        values: "0+100x30"
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="n1", To="1a", le="0.1"}'
        values: "0+100x30"
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="n1", To="1a", le="0.4"}'
        values: "0+100x30"
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="n1", To="1a", le="+Inf"}'
        values: "0+100x30"
      - series: 'grpc_server_handled_total{job="quorate", instance="n1", grpc_code="OK"}'
        values: "0+600x30"
      - series: 'grpc_server_handled_total{job="quorate", instance="n1", grpc_code="NotFound"}'
        values: "0+600x30"
      - series: 'grpc_server_handled_total{job="quorate", instance="n1", grpc_code="Unavailable"}'
        values: "0+6x30"
      - {series: 'process_open_fds{job="quorate", instance="n1"}', values: "700x30"}
      - {series: 'process_max_fds{job="quorate", instance="n1"}', values: "1000x30"}
      - {series: 'quorate_backup_seconds_behind{job="quorate", instance="n1"}', values: "2x30"}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="n1"}', values: "3x30"}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="n2"}', values: "0x30"}
      - {series: 'quorate_backup_gaps{job="quorate", instance="n1"}', values: "0x30"}
      - {series: 'quorate_backup_losses_total{job="quorate", instance="n1"}', values: "2x30"}
      - {series: 'quorate_backup_empty_start{job="quorate", instance="n1"}', values: "0x30"}
    promql_expr_test:
      # No alert is even pending, at any time.
      - {expr: "count_over_time(ALERTS[30m])", eval_time: 30m}

  - interval: 1m
    name: one member of three is down
    input_series:
      - {series: 'up{job="quorate", instance="n1"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n2"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n3"}', values: "0x30"}
    alert_rule_test:
      - {alertname: QuorateNoMajority, eval_time: 10m}
      - alertname: QuorateMemberDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n3}
            exp_annotations:
              summary: A member does not answer.
              description: n3 has not answered for 5 minutes. The cluster can lose fewer others now.

  - interval: 1m
    name: two members of four are down
    input_series:
      - {series: 'up{job="quorate", instance="n1"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n2"}', values: "1x30"}
      - {series: 'up{job="quorate", instance="n3"}', values: "0x30"}
      - {series: 'up{job="quorate", instance="n4"}', values: "0x30"}
    alert_rule_test:
      - alertname: QuorateNoMajority
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: The cluster has lost its majority.
              description: Only 2 members of quorate answer. Nothing can be written.

  - interval: 1m
    name: one member of two runs with the witness, which then fails, and then only the other member runs
    input_series:
      - {series: 'up{job="quorate", instance="n1"}', values: "1x15 0x14"}
      - {series: 'up{job="quorate", instance="n2"}', values: "0x15 1x14"}
      - {series: 'quorate_witness_in_use{job="quorate", instance="n1"}', values: "1x15 stale"}
      - {series: 'quorate_witness_unusable{job="quorate", instance="n1"}', values: "0x5 1x9 stale"}
      - {series: 'quorate_witness_member_outdated{job="quorate", instance="n2"}', values: "_x16 1x14"}
    alert_rule_test:
      - {alertname: QuorateNoMajority, eval_time: 10m}
      - {alertname: QuorateWitnessUnusable, eval_time: 10m}
      - alertname: QuorateRunningOnWitness
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: The cluster runs on one copy, or on one site.
              description: Half of the voters of quorate are missing. Losing the other half would lose writes.
      - alertname: QuorateWitnessUnusable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: The witness is unreachable.
              description: n1 cannot use the witness, so it cannot take over. See `quorate witness status`.
      - alertname: QuorateMemberOutdated
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n2}
            exp_annotations:
              summary: A member lacks committed writes and does not serve.
              description: n2 was restored from an older copy, or the other half continued without it. See `quorate doctor`.

  - interval: 1m
    name: a member lags, while a cluster beside it does not count
    input_series:
      - {series: 'quorate_commit_index{job="quorate", cluster="a", instance="n1"}', values: "50000x30"}
      - {series: 'quorate_commit_index{job="quorate", cluster="b", instance="m1"}', values: "900000x30"}
      - {series: 'quorate_applied_index{job="quorate", cluster="a", instance="n1"}', values: "50000x30"}
      - {series: 'quorate_applied_index{job="quorate", cluster="a", instance="n2"}', values: "20000x30"}
    alert_rule_test:
      - alertname: QuorateMemberBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, cluster: a, instance: n2}
            exp_annotations:
              summary: A member does not keep up.
              description: n2 lacks 30000 entries that are committed.

  - interval: 1m
    name: a member comes back with old data, and another one's disk hangs
    input_series:
      - {series: 'quorate_impostors_refused_total{job="quorate", instance="n1"}', values: "0 0 1x20"}
      - {series: 'quorate_disk_stalls_total{job="quorate", instance="n2"}', values: "4 4 5x20"}
    alert_rule_test:
      - alertname: QuorateMemberRefused
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n1}
            exp_annotations:
              summary: A member returned with lost or outdated data.
              description: >-
                n1 has refused a member whose data is not what it was. Its log names it: replace that member.
      - alertname: QuorateDiskStalls
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: A disk did not answer for half an election timeout.
              description: The log of n2 had to wait. A leader hands over because of that.

  - interval: 1m
    name: a quota that is nearly reached, and a certificate that ends soon
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate", instance="n1"}', values: "950x30"}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate", instance="n1"}', values: "1000x30"}
      # Most of this store is exempt. n1 runs an earlier release, which exempts nothing.
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate", instance="n2"}', values: "1500x30"}
      - {series: 'quorate_quota_exempt_bytes{job="quorate", instance="n2"}', values: "1400x30"}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate", instance="n2"}', values: "1000x30"}
      - {series: 'quorate_tls_expires_seconds{job="quorate", instance="n1", to="peer"}', values: "86400x30"}
      - {series: 'quorate_tls_ca_expires_seconds{job="quorate", instance="n1", to="peer"}', values: "172800x30"}
      - {series: 'quorate_tls_ca_expires_seconds{job="quorate", instance="n1", to="client"}', values: "2592000x30"}
    alert_rule_test:
      - alertname: QuorateQuotaNearlyReached
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: The store has nearly reached its quota.
              description: >-
                n1 has used 95%. At 100% writes are refused: delete, compact, defragment.
      - alertname: QuorateCertificateExpires
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1, to: peer}
            exp_annotations:
              summary: A certificate expires within a week.
              description: >-
                The certificate of n1 (to: peer) has 1d 0h 0m 0s left. New files are read without a restart.
          - exp_labels: {severity: warning, job: quorate, instance: n1, to: peer, certificate: ca}
            exp_annotations:
              summary: A certificate expires within a week.
              description: >-
                A CA of n1 (to: peer) has 2d 0h 0m 0s left. New files are read without a restart.

  - interval: 1m
    name: one member has lost another, which also answers slowly
    input_series:
      - series: 'quorate_peer_connected{job="quorate-etcd", instance="n1", member="1a", member_name="n2"}'
        values: "0x30"
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="quorate-etcd", instance="n1", To="1a", le="0.2"}
        values: "0x30"
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="quorate-etcd", instance="n1", To="1a", le="0.4"}
        values: "0+100x30"
      - series: >-
          etcd_network_peer_round_trip_time_seconds_bucket{job="quorate-etcd", instance="n1", To="1a", le="+Inf"}
        values: "0+100x30"
    alert_rule_test:
      - alertname: QuoratePeerDisconnected
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-etcd, instance: n1, member: 1a, member_name: n2}
            exp_annotations:
              summary: Two members do not reach each other.
              description: n1 has no connection to member n2 (1a).
      - alertname: QuorateSlowNetwork
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate-etcd, instance: n1, To: 1a, member_name: n2}
            exp_annotations:
              summary: The network between two members is slow.
              description: n1 waits 398ms for an answer of member n2 (1a).

  - interval: 30s
    name: level members at 1,000 writes a second are scraped 30 seconds apart
    input_series:
      - series: 'quorate_commit_index{job="quorate", instance="n1"}'
        values: &n1 0 _ 60000 _ 120000 _ 180000 _ 240000 _ 300000 _ 360000 _ 420000 _ 480000 _ 540000 _ 600000
      - {series: 'quorate_applied_index{job="quorate", instance="n1"}', values: *n1}
      - series: 'quorate_commit_index{job="quorate", instance="n2"}'
        values: &n2 _ 30000 _ 90000 _ 150000 _ 210000 _ 270000 _ 330000 _ 390000 _ 450000 _ 510000 _ 570000 _
      - {series: 'quorate_applied_index{job="quorate", instance="n2"}', values: *n2}
    alert_rule_test:
      - {alertname: QuorateMemberBehind, eval_time: 9m}
      - {alertname: QuorateMemberBehind, eval_time: 10m}

  - interval: 1m
    name: a member is cut off from a busy cluster, and does not learn what is committed
    input_series:
      - {series: 'quorate_commit_index{job="quorate", instance="n1"}', values: "0+60000x30"}
      - {series: 'quorate_applied_index{job="quorate", instance="n1"}', values: "0+60000x30"}
      - {series: 'quorate_commit_index{job="quorate", instance="n2"}', values: "0x30"}
      - {series: 'quorate_applied_index{job="quorate", instance="n2"}', values: "0x30"}
    alert_rule_test:
      - {alertname: QuorateMemberBehind, eval_time: 5m}
      - alertname: QuorateMemberBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: A member does not keep up.
              description: n2 lacks 540000 entries that are committed.

  - interval: 1m
    name: a member applies entries 20 seconds late
    input_series:
      - {series: 'quorate_commit_index{job="quorate", instance="n1"}', values: "20000+60000x30"}
      - {series: 'quorate_applied_index{job="quorate", instance="n1"}', values: "0+60000x30"}
    alert_rule_test:
      - alertname: QuorateMemberBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: A member does not keep up.
              description: n1 lacks 20000 entries that are committed.

  - interval: 1m
    name: elections keep failing
    input_series:
      - {series: 'etcd_server_has_leader{job="quorate", instance="n1"}', values: "1 0 1 1 0x26"}
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate", instance="n1"}', values: "0+1x30"}
    alert_rule_test:
      - {alertname: QuorateNoLeader, eval_time: 2m}
      - alertname: QuorateNoLeader
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n1}
            exp_annotations:
              summary: A member knows no leader.
              description: n1 has known no leader for a minute. It answers stale reads only.
      - alertname: QuorateLeaderChanges
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: The leader changes often.
              description: quorate has changed its leader 15 times in 15 minutes. Look at disks and network.

  - interval: 1m
    name: an alarm is reported once for the cluster
    input_series:
      - {series: 'quorate_alarms{job="quorate", instance="n1"}', values: "0 1x10"}
      - {series: 'quorate_alarms{job="quorate", instance="n2"}', values: "0 1x10"}
    alert_rule_test:
      - alertname: QuorateAlarm
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: An alarm is active, and writes are rejected.
              description: >-
                `quorate alarm list` says which one quorate has: NOSPACE, or CORRUPT.

  - interval: 1m
    name: a damaged store is reported for its member
    input_series:
      - {series: 'quorate_store_damaged{job="quorate", instance="n1"}', values: "0x10"}
      - {series: 'quorate_store_damaged{job="quorate", instance="n2"}', values: "0 1x10"}
    alert_rule_test:
      - alertname: QuorateStoreDamaged
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n2}
            exp_annotations:
              summary: A member's store has a corrupt block.
              description: n2 cannot repair it from other members. Run `quorate doctor`.

  - interval: 1m
    name: repairs are reported if they last or recur, and scrubs if they are overdue
    input_series:
      - {series: 'quorate_state_repair_blocked{job="quorate", instance="n1"}', values: "1x3 0x70"}
      - {series: 'quorate_state_repair_blocked{job="quorate", instance="n2"}', values: "1x70"}
      - {series: 'quorate_repair_in_progress{job="quorate", instance="n1", kind="store"}', values: "1x20 0x50"}
      - {series: 'quorate_repair_in_progress{job="quorate", instance="n2", kind="store"}', values: "1x70"}
      - {series: 'quorate_repairs_recent{job="quorate", instance="n1"}', values: "2x70"}
      - {series: 'quorate_repairs_recent{job="quorate", instance="n2"}', values: "2x5 3x60"}
      - {series: 'quorate_scrub_overdue{job="quorate", instance="n1"}', values: "1x10 0x60"}
      - {series: 'quorate_scrub_overdue{job="quorate", instance="n2"}', values: "1x70"}
    alert_rule_test:
      - alertname: QuorateRepairBlocked
        eval_time: 4m
        exp_alerts: []
      - alertname: QuorateRepairBlocked
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n2}
            exp_annotations:
              summary: A member cannot repair its store.
              description: "n2 serves nothing, because no majority agrees on a copy. Run `quorate doctor`."
      - alertname: QuorateRepairSlow
        eval_time: 29m
        exp_alerts: []
      - alertname: QuorateRepairSlow
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2, kind: store}
            exp_annotations:
              summary: A repair has lasted 30 minutes.
              description: "`quorate status` shows what n2 is waiting for."
      - alertname: QuorateRepeatedRepairs
        eval_time: 5m
        exp_alerts: []
      - alertname: QuorateRepeatedRepairs
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: A member needed three repairs in 24 hours.
              description: "The disk or memory of n2 is probably failing."
      - alertname: QuorateScrubOverdue
        eval_time: 59m
        exp_alerts: []
      - alertname: QuorateScrubOverdue
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: A member's data is not being verified.
              description: "n2 has completed no scrub for twice its interval."

  - interval: 1m
    name: a conflicting history is reported at once
    input_series:
      - {series: 'quorate_history_conflicts{job="quorate", instance="n1"}', values: "0x10"}
      - {series: 'quorate_history_conflicts{job="quorate", instance="n2"}', values: "0 1x10"}
    alert_rule_test:
      - alertname: QuorateHistoryConflict
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n2}
            exp_annotations:
              summary: A member's history conflicts with the cluster's.
              description: "n2 refuses a member of another history. Run `quorate doctor`."

  - interval: 1m
    name: kept data is reported until it is deleted
    input_series:
      - {series: 'quorate_kept_data{job="quorate", instance="n1"}', values: "0x10"}
      - {series: 'quorate_kept_data{job="quorate", instance="n2"}', values: "0 2x3 0x5"}
    alert_rule_test:
      - alertname: QuorateKeptData
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: A member keeps data that may have writes which the cluster lacks.
              description: "`quorate doctor` shows where n2 keeps it. Inspect it with `quorate diff`."
      - alertname: QuorateKeptData
        eval_time: 6m
        exp_alerts: []

  - interval: 1m
    name: a full disk is reported for its member
    input_series:
      - {series: 'quorate_disk_full{job="quorate", instance="n1"}', values: "0x10"}
      - {series: 'quorate_disk_full{job="quorate", instance="n2"}', values: "0 1x10"}
    alert_rule_test:
      - alertname: QuorateDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, instance: n2}
            exp_annotations:
              summary: A member's disk is full.
              description: The cluster cannot rely on n2 until you free space or enlarge its disk.

  - interval: 1m
    name: a slow disk makes writes slow
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="0.512"}'
        values: "0x30"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="1.024"}'
        values: "0+100x30"
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="n1", le="+Inf"}'
        values: "0+100x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="1.024"}'
        values: "0x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="2.048"}'
        values: "0+100x30"
      - series: 'quorate_commit_latency_seconds_bucket{job="quorate", instance="n1", le="+Inf"}'
        values: "0+100x30"
    alert_rule_test:
      - {alertname: QuorateSlowDisk, eval_time: 5m}
      - alertname: QuorateSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: Writes of the log are slow.
              description: The 99th percentile is 1.019s at n1.
      - alertname: QuorateSlowWrites
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: Writes are slow.
              description: The 99th percentile is 2.038s at n1.

  - interval: 1m
    name: a member runs out of file descriptors, and calls fail
    input_series:
      - {series: 'process_open_fds{job="quorate", instance="n1"}', values: "900x30"}
      - {series: 'process_max_fds{job="quorate", instance="n1"}', values: "1000x30"}
      - series: 'grpc_server_handled_total{job="quorate", instance="n1", grpc_code="OK"}'
        values: "0+540x30"
      - series: 'grpc_server_handled_total{job="quorate", instance="n1", grpc_code="Unavailable"}'
        values: "0+60x30"
    alert_rule_test:
      - alertname: QuorateOpenFiles
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: A member is near its open file limit.
              description: >-
                n1: 90%. Clients beyond that have to wait: raise LimitNOFILE.
      - alertname: QuorateFailedCalls
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: Many calls fail.
              description: 10% of the calls to n1 fail.

  - interval: 1m
    name: the backup destination is down, and the leader changes meanwhile
    input_series:
      - {series: 'quorate_backup_seconds_behind{job="quorate", instance="n1"}', values: "0+60x8 stale"}
      - {series: 'quorate_backup_seconds_behind{job="quorate", instance="n2"}', values: "_x9 540+60x20"}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="n1"}', values: "0+2x8 16x20"}
      - {series: 'quorate_backup_failures_total{job="quorate", instance="n2"}', values: "0x8 2+2x20"}
    alert_rule_test:
      - {alertname: QuorateBackupStale, eval_time: 10m}
      - alertname: QuorateBackupStale
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate}
            exp_annotations:
              summary: The backup is out of date.
              description: >-
                The last 12m 0s of quorate cannot be restored. See the leader's log and docs/operations/troubleshooting.md.
      - alertname: QuorateBackupFailing
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: Writes to the backup keep failing.
              description: The log of the leader of quorate has the error. See docs/operations/troubleshooting.md.
      - {alertname: QuorateBackupNotRunning, eval_time: 20m}

  - interval: 1m
    name: a single write to the backup fails
    input_series:
      - {series: 'quorate_backup_failures_total{job="quorate", instance="n1"}', values: "0 0 1x28"}
    alert_rule_test:
      - {alertname: QuorateBackupFailing, eval_time: 5m}
      - {alertname: QuorateBackupFailing, eval_time: 13m}

  - interval: 1m
    name: only the followers of one cluster have --backup-to
    input_series:
      - {series: 'quorate_backup_failures_total{job="quorate", cluster="a", instance="n1"}', values: "0x30"}
      - {series: 'quorate_backup_failures_total{job="quorate", cluster="b", instance="m1"}', values: "0x30"}
      - {series: 'quorate_backup_seconds_behind{job="quorate", cluster="b", instance="m1"}', values: "1x30"}
    alert_rule_test:
      - {alertname: QuorateBackupNotRunning, eval_time: 5m}
      - alertname: QuorateBackupNotRunning
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, cluster: a}
            exp_annotations:
              summary: No member writes the backup.
              description: quorate has no leader, or its leader was started without --backup-to.

  - interval: 1m
    name: the backup has gaps
    input_series:
      - {series: 'quorate_backup_gaps{job="quorate", instance="n1"}', values: "0 0 2x10"}
      - {series: 'quorate_backup_gaps{job="quorate", instance="n2"}', values: "0x12"}
    alert_rule_test:
      - {alertname: QuorateBackupGap, eval_time: 1m}
      - alertname: QuorateBackupGap
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: Some revisions cannot be restored.
              description: >-
                Gaps in the backup of quorate: 2. `quorate backup status` lists them.

  - interval: 1m
    name: a member finds an object missing from the backup once
    input_series:
      - {series: 'quorate_backup_losses_total{job="quorate", instance="n1"}', values: "0 0 1x20"}
      - {series: 'quorate_backup_losses_total{job="quorate", instance="n2"}', values: "0x22"}
    alert_rule_test:
      - {alertname: QuorateBackupLoss, eval_time: 1m}
      - alertname: QuorateBackupLoss
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: Objects are missing from the backup, or corrupt.
              description: >-
                The log of n1 has the error. Check that its --backup-to is mounted, and run `quorate backup verify`.
      - {alertname: QuorateBackupLoss, eval_time: 13m}

  - interval: 1m
    name: a member of one cluster lacks the backup key, and another cluster changes its key
    input_series:
      - {series: 'quorate_backup_key_info{job="quorate", cluster="a", instance="n1", key="age1a"}', values: "1x40"}
      - {series: 'quorate_backup_key_info{job="quorate", cluster="a", instance="n2", key="none"}', values: "1x40"}
      - {series: 'quorate_backup_key_info{job="quorate", cluster="b", instance="m1", key="age1c"}', values: "1x40"}
      - {series: 'quorate_backup_key_info{job="quorate", cluster="b", instance="m2", key="age1b"}', values: "1x10 stale"}
      - {series: 'quorate_backup_key_info{job="quorate", cluster="b", instance="m2", key="age1c"}', values: "_x11 1x29"}
    alert_rule_test:
      - {alertname: QuorateBackupKeysDiffer, eval_time: 10m}
      - alertname: QuorateBackupKeysDiffer
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, cluster: a}
            exp_annotations:
              summary: The members do not encrypt the backup with the same key.
              description: The backup of quorate stops when a member without the key leads. `quorate doctor` names the members.

  - interval: 1m
    name: one cluster has started empty, until its earlier timeline is removed
    input_series:
      - {series: 'quorate_backup_empty_start{job="quorate", cluster="a", instance="n1"}', values: "1x20 0"}
      - {series: 'quorate_backup_empty_start{job="quorate", cluster="a", instance="n2"}', values: "0 1x19 0"}
      - {series: 'quorate_backup_empty_start{job="quorate", cluster="b", instance="m1"}', values: "0x21"}
    alert_rule_test:
      - alertname: QuorateEmptyStart
        eval_time: 0m
        exp_alerts: &empty_start
          - exp_labels: {severity: critical, job: quorate, cluster: a}
            exp_annotations:
              summary: The cluster started empty, but its backup has earlier data.
              description: quorate may have lost its volumes. `quorate doctor` says how to restore the data.
      - {alertname: QuorateEmptyStart, eval_time: 20m, exp_alerts: *empty_start}
      - {alertname: QuorateEmptyStart, eval_time: 21m}

  - interval: 1m
    name: ZooKeeper disconnections count unless they are routine or brief
    input_series:
      - series: 'quorate_zookeeper_disconnects_total{job="quorate", instance="n1", reason="memory"}'
        values: "0+1x20 20x10"
      - series: 'quorate_zookeeper_disconnects_total{job="quorate", instance="n1", reason="client"}'
        values: "0+100x30"
      - series: 'quorate_zookeeper_disconnects_total{job="quorate", instance="n2", reason="unavailable"}'
        values: "0x9 500x20"
    alert_rule_test:
      - {alertname: QuorateZooKeeperDisconnects, eval_time: 9m}
      - alertname: QuorateZooKeeperDisconnects
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1, reason: memory}
            exp_annotations:
              summary: A member keeps disconnecting ZooKeeper clients.
              description: "The log of n1 names the clients. Reason: memory."
      - {alertname: QuorateZooKeeperDisconnects, eval_time: 30m}

  - interval: 1m
    name: Consul requests fail on one member, and find no key on another
    input_series:
      - series: 'quorate_consul_requests_total{job="quorate", instance="n1", class="5xx"}'
        values: "0+10x20 200x10"
      - series: 'quorate_consul_requests_total{job="quorate", instance="n1", class="2xx"}'
        values: "0+90x30"
      - series: 'quorate_consul_requests_total{job="quorate", instance="n2", class="4xx"}'
        values: "0+96x30"
      - series: 'quorate_consul_requests_total{job="quorate", instance="n2", class="5xx"}'
        values: "0+4x30"
    alert_rule_test:
      - {alertname: QuorateConsulFailedRequests, eval_time: 9m}
      - alertname: QuorateConsulFailedRequests
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: Many Consul requests fail.
              description: "10% of the requests to n1 fail."
      - {alertname: QuorateConsulFailedRequests, eval_time: 30m}

  - interval: 1m
    name: nearly all checks are critical across an election, unlike in a small or partly failing catalog
    input_series:
      - series: 'quorate_consul_checks{job="quorate", cluster="a", instance="n1", status="critical"}'
        values: "18x2 0x27"
      - series: 'quorate_consul_checks{job="quorate", cluster="a", instance="n1", status="passing"}'
        values: "2x2 0x27"
      - series: 'quorate_consul_checks{job="quorate", cluster="a", instance="n2", status="critical"}'
        values: "0x3 18x16 0x9"
      - series: 'quorate_consul_checks{job="quorate", cluster="a", instance="n2", status="passing"}'
        values: "0x3 2x16 20x9"
      - series: 'quorate_consul_checks{job="quorate", cluster="small", instance="m1", status="critical"}'
        values: "9x30"
      - series: 'quorate_consul_checks{job="quorate", cluster="partly", instance="p1", status="critical"}'
        values: "17x30"
      - series: 'quorate_consul_checks{job="quorate", cluster="partly", instance="p1", status="warning"}'
        values: "3x30"
    alert_rule_test:
      - {alertname: QuorateServiceChecksCritical, eval_time: 4m}
      - alertname: QuorateServiceChecksCritical
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: quorate, cluster: a}
            exp_annotations:
              summary: Nearly all service checks are critical.
              description: "quorate may be cut off from its services. Run `quorate services`."
      - {alertname: QuorateServiceChecksCritical, eval_time: 30m}

  - interval: 1m
    name: checks are late under two successive leaders
    input_series:
      - series: 'quorate_consul_check_delay_seconds{job="quorate", instance="n1"}'
        values: "30x5 0x24"
      - series: 'quorate_consul_check_delay_seconds{job="quorate", instance="n2"}'
        values: "0x5 30x14 2x9"
    alert_rule_test:
      - {alertname: QuorateServiceChecksDelayed, eval_time: 9m}
      - alertname: QuorateServiceChecksDelayed
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate}
            exp_annotations:
              summary: Service checks run late.
              description: "Checks in quorate wait 30s, so failures are noticed late."
      - {alertname: QuorateServiceChecksDelayed, eval_time: 30m}

  - interval: 1m
    name: one member keeps delegating checks, and another did so once
    input_series:
      - series: 'quorate_consul_checks_delegated_total{job="quorate", instance="n1"}'
        values: "0+6x20 120x10"
      - series: 'quorate_consul_checks_delegated_total{job="quorate", instance="n2"}'
        values: "0x15 1x14"
    alert_rule_test:
      - {alertname: QuorateServiceChecksDelegated, eval_time: 14m}
      - alertname: QuorateServiceChecksDelegated
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: The leader cannot reach services that another member reaches.
              description: "Check the routes and the firewall of n1."
      - {alertname: QuorateServiceChecksDelegated, eval_time: 30m}

  - interval: 1m
    name: one member's audit log drops lines once, and another's is blocked for a while
    input_series:
      - {series: 'quorate_audit_dropped_lines_total{job="quorate", instance="n1"}', values: "0x4 7x30"}
      - {series: 'quorate_audit_stalled_seconds{job="quorate", instance="n2"}', values: "9x4 60x5 0x25"}
    alert_rule_test:
      - {alertname: QuorateAuditLogIncomplete, eval_time: 4m}
      - alertname: QuorateAuditLogIncomplete
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: quorate, instance: n1}
            exp_annotations:
              summary: The audit log is blocked or has dropped lines.
              description: "Check the disk or the reader of the audit log of n1."
          - exp_labels: {severity: warning, job: quorate, instance: n2}
            exp_annotations:
              summary: The audit log is blocked or has dropped lines.
              description: "Check the disk or the reader of the audit log of n2."
      - {alertname: QuorateAuditLogIncomplete, eval_time: 25m}
