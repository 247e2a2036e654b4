# Rules for Prometheus; what each means, and where to look: docs/monitoring.md
groups:
  - name: woodpecker
    rules:
      - alert: WoodpeckerNobodyLeads
        expr: max(woodpecker_stream_leader) < 1 or absent(woodpecker_stream_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member leads, so channels cannot be created or moved
      - alert: WoodpeckerMemberNotReady
        expr: woodpecker_stream_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not take part"
      - alert: WoodpeckerJournalOutOfTouch
        expr: woodpecker_logstore_beat_age_ms > 30000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} cannot reach the metadata store"
      - alert: WoodpeckerJournalFills
        expr: woodpecker_logstore_pressure > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} fills up: segments are not sealed"
      - alert: WoodpeckerCorruption
        expr: increase(woodpecker_events_total{event="corrupt"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read bytes that fail their checks: woodpecker log verify"
      - alert: WoodpeckerUpkeepFails
        expr: increase(woodpecker_background_errors_total[30m]) > 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot seal, trim or remove; its log says why"
      - alert: WoodpeckerProducersWait
        expr: max by (instance, pchannel) (woodpecker_stream_rate_state) >= 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Producers on {{ $labels.pchannel }} are told to wait"
      - alert: WoodpeckerTransactionStaysOpen
        expr: max by (instance, pchannel) (woodpecker_kafka_txn_oldest_ms) > 900000
        labels: {severity: warning}
        annotations:
          summary: "Readers of {{ $labels.pchannel }} wait for a Kafka transaction: woodpecker transaction list"
