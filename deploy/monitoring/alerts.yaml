# Alerting rules for Prometheus. docs/reference/alerts.md says what each alert means and what to do.
groups:
  - name: woodpecker
    rules:
      # --- members ---

      # The coordinator reports this, so it also fires if service discovery drops the dead target.
      - alert: WoodpeckerMemberDown
        expr: max by (job, member) (woodpecker_stream_member_down) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.member }} is down"
      # Members without journals may come and go, so only their number matters.
      - alert: WoodpeckerTooFewMembers
        expr: max by (job) (woodpecker_stream_missing_nodes) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Fewer members are running than expected
      - alert: WoodpeckerTargetDown
        expr: up{job=~"woodpecker.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
      # The second line finds a cluster that has vanished while Prometheus still scrapes another.
      - alert: WoodpeckerNobodyLeads
        expr: |
          max by (job) (woodpecker_stream_leader) < 1
          or (group by (job) (last_over_time(woodpecker_stream_leader[1h])) unless on (job) woodpecker_stream_leader)
          or (absent(woodpecker_stream_leader) unless on () last_over_time(woodpecker_stream_leader[1h]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No coordinator leads the cluster, or no member can be scraped
      - alert: WoodpeckerMemberNotReady
        expr: min by (job, instance) (woodpecker_stream_ready) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
      - alert: WoodpeckerMemberSick
        expr: max by (job, name, reason) (woodpecker_stream_trouble{kind="member"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} is sick: {{ $labels.reason }}"
      - alert: WoodpeckerLinkBroken
        expr: max by (job, name) (woodpecker_stream_trouble{kind="link"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The link {{ $labels.name }} is broken"
      - alert: WoodpeckerStoreFails
        expr: max by (job, reason) (woodpecker_stream_trouble{kind="store"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No member can use the store: {{ $labels.reason }}"
      - alert: WoodpeckerIssuerUnreachable
        expr: min by (job, instance) (woodpecker_stream_issuer_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the keys of the OAuth issuer"
      - alert: WoodpeckerMemoryShort
        expr: sum by (job, instance) (woodpecker_stream_memory_waiting_clients) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} clients of {{ $labels.instance }} wait for memory"
      - alert: WoodpeckerProcessFull
        expr: max by (job, instance) (woodpecker_stream_turn_longest_wait_ms{kind!="empty_answer"}) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of CPU time, and its requests are queued"
      - alert: WoodpeckerLogsNotServed
        expr: sum by (job) (woodpecker_stream_unassigned_pchannels) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} logs have no leader, so their partitions are unavailable"
      - alert: WoodpeckerProducersWait
        expr: max by (job, instance, pchannel) (woodpecker_stream_rate_state) >= 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Log {{ $labels.pchannel }} on {{ $labels.instance }} accepts no writes"

      # --- storage ---

      # `increase` misses what a process has found before it is scraped for the first time.
      - alert: WoodpeckerCorruption
        expr: |
          sum by (job, instance) (
            increase(woodpecker_events_total{event="corrupt"}[1h]) > 0
            or (woodpecker_events_total{event="corrupt"} > 0 unless woodpecker_events_total{event="corrupt"} offset 1h > 0)
          )
          or sum by (job, instance) (woodpecker_stream_archive_damaged_slices) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read data that is damaged or missing"
      - alert: WoodpeckerDiskFills
        expr: |
          max by (job, instance, use) (
            woodpecker_disk_used_bytes / (woodpecker_disk_used_bytes + woodpecker_disk_free_bytes)
          ) > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.use }} disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
      - alert: WoodpeckerJournalFills
        expr: woodpecker_logstore_pressure > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} is running out of space"
      - alert: WoodpeckerJournalFails
        expr: |
          max by (job, instance) (woodpecker_stream_trouble{kind="journal"} or woodpecker_logstore_disk_stalled) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} has failed, or its disk hangs"
      - alert: WoodpeckerJournalOutOfTouch
        expr: woodpecker_logstore_beat_age_ms > 30000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} cannot reach the metadata store"
      - alert: WoodpeckerUpkeepFails
        expr: sum by (job, instance) (increase(woodpecker_background_errors_total[30m])) > 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Background work keeps failing on {{ $labels.instance }}"
      - alert: WoodpeckerArchiveFallsBehind
        expr: max by (job, pchannel) (woodpecker_stream_archive_lag_ms) > 900000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Archiving of log {{ $labels.pchannel }} is more than 15 minutes late"
      - alert: WoodpeckerProducersAreSlowed
        expr: max by (job, pchannel) (woodpecker_stream_slowed_channels > 0 or woodpecker_stream_disk_slowed_channels > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The heaviest producers of log {{ $labels.pchannel }} are slowed, because archiving cannot keep up or a disk is nearly full"
      # A healthy backlog comes and goes, so these two compare its lowest points.
      - alert: WoodpeckerMergingFallsBehind
        expr: |
          max by (job, pchannel) (min_over_time(woodpecker_stream_archive_merge_backlog_bytes[15m])) > 5e9
          > max by (job, pchannel) (min_over_time(woodpecker_stream_archive_merge_backlog_bytes[15m] offset 15m))
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of merging in log {{ $labels.pchannel }} keeps growing"
      - alert: WoodpeckerCompactionFallsBehind
        expr: |
          max by (job, pchannel) (min_over_time(woodpecker_stream_archive_compaction_backlog_bytes[15m])) > 5e8
          > max by (job, pchannel) (min_over_time(woodpecker_stream_archive_compaction_backlog_bytes[15m] offset 15m))
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of compaction in log {{ $labels.pchannel }} keeps growing"
      - alert: WoodpeckerLogIsLarge
        expr: max by (job, pchannel) (woodpecker_stream_archive_slices) > 350000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Log {{ $labels.pchannel }} has {{ $value | humanize }} slices, and should be split"
      # A slice takes up to 1 kB. The memory beside the budget is two thirds as large as the budget.
      - alert: WoodpeckerSlicesFillMemory
        expr: |
          sum by (job, instance) (woodpecker_stream_archive_slices) * 1000
          > sum by (job, instance) (woodpecker_stream_memory_budget_bytes) / 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The lists of slices take half of the spare memory of {{ $labels.instance }}"
      # 26 hours suit a daily backup. A store that was never backed up has no such series.
      - alert: WoodpeckerBackupIsOld
        expr: min by (job) (woodpecker_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last successful backup began {{ $value | humanizeDuration }} ago"

      # --- mirrors ---

      - alert: WoodpeckerMirrorStopped
        expr: max by (job, topic) (woodpecker_mirror_stopped) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.topic }} has stopped"
      - alert: WoodpeckerMirrorIsLate
        expr: |
          max by (job, topic) (woodpecker_mirror_complete_age_seconds) > 300
          unless max by (job, topic) (woodpecker_mirror_stopped) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.topic }} has not been complete for {{ $value | humanizeDuration }}"

      # --- Iceberg tables ---

      - alert: WoodpeckerIcebergSinkStopped
        expr: max by (job, table, topic) (woodpecker_iceberg_sink_stopped) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The sink from {{ $labels.topic }} into table {{ $labels.table }} has stopped"
      # The rise may last for only one commit, so the alert stays for half an hour.
      - alert: WoodpeckerIcebergMisfitsRise
        expr: max by (job, table, topic) (max_over_time(woodpecker_iceberg_misfits_rising[30m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "More and more messages of {{ $labels.topic }} do not fit table {{ $labels.table }}"

      # --- consumers ---

      - record: woodpecker:kafka_group_lag_messages:sum
        expr: sum by (job, group, topic) (woodpecker_kafka_group_lag_messages)
      - record: woodpecker:subscription_lag_messages:sum
        expr: sum by (job, subscription, topic) (woodpecker_subscription_lag_messages)
      - record: woodpecker:topic_messages:rate
        expr: sum by (job, topic) (rate(woodpecker_topic_messages_total[5m]))

      # Lag swings between commits, so its recent low must lie above its earlier high. It also rises
      # with the traffic, so it must amount to more than 60 seconds of the topic's messages.
      - alert: WoodpeckerGroupLagGrows
        expr: |
          min_over_time(woodpecker:kafka_group_lag_messages:sum[5m])
            > max_over_time(woodpecker:kafka_group_lag_messages:sum[5m] offset 10m)
          unless woodpecker:kafka_group_lag_messages:sum
            < on (job, topic) group_left () 60 * woodpecker:topic_messages:rate
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} keeps falling behind on {{ $labels.topic }}"
      - alert: WoodpeckerSubscriptionLagGrows
        expr: |
          min_over_time(woodpecker:subscription_lag_messages:sum[5m])
            > max_over_time(woodpecker:subscription_lag_messages:sum[5m] offset 10m)
          unless woodpecker:subscription_lag_messages:sum
            < on (job, topic) group_left () 60 * woodpecker:topic_messages:rate
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} keeps falling behind on {{ $labels.topic }}"
      - alert: WoodpeckerSubscriptionHoldsData
        expr: sum by (job, subscription, topic) (woodpecker_subscription_held_bytes) > 1e9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Subscription or replica {{ $labels.subscription }} holds back the retention of {{ $labels.topic }}"
      - alert: WoodpeckerReplicaNodeStuck
        expr: max by (job, topic, replica, partition, replica_node) (woodpecker_replica_stuck_seconds) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.replica_node }} of replica {{ $labels.replica }} has failed or is stuck on {{ $labels.topic }}"
      - alert: WoodpeckerReplicaNodeVanished
        expr: max by (job, topic, replica, partition) (woodpecker_replica_vanished_nodes) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node of replica {{ $labels.replica }} of {{ $labels.topic }} has vanished"
      - alert: WoodpeckerReplicaStopped
        expr: max by (job, topic, replica, partition) (woodpecker_replica_lag_seconds{replica_node=""}) > 300
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.replica }} has no node, and falls behind {{ $labels.topic }}"
      - alert: WoodpeckerReplicaSnapshotsFail
        expr: max by (job, topic, replica, partition) (woodpecker_replica_snapshot_faults) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The snapshots of replica {{ $labels.replica }} of {{ $labels.topic }} fail or are damaged"
      - alert: WoodpeckerTransactionStaysOpen
        expr: max by (job, pchannel) (woodpecker_kafka_txn_oldest_ms) > 900000
        labels: {severity: warning}
        annotations:
          summary: "A Kafka transaction in log {{ $labels.pchannel }} has been open for more than 15 minutes"
      - alert: WoodpeckerDeadLettersBlocked
        expr: sum by (job, instance) (woodpecker_stream_dead_letters_blocked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send {{ $value }} dead letters"
