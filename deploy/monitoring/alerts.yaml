# Prometheus alerting rules. `action` is the first step to take; `page` points into the manual.
groups:
  - name: mainstem-nodes
    rules:
      - alert: MainstemDown
        expr: up{job="mainstem"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down"
          action: "Check the end of its log (journalctl -u mainstem -e) for the cause, then restart it."
          page: docs/operations.md#exit-codes
      - alert: MainstemRestarts
        expr: changes(process_start_time_seconds{job="mainstem"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is restarting repeatedly"
          action: "Check its log for ERROR lines before each start, and the system log for the OOM killer."
          page: docs/operations.md#exit-codes
      - alert: MainstemOpenFilesNearLimit
        expr: process_open_fds{job="mainstem"} / process_max_fds{job="mainstem"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its open file limit"
          action: "Each connection needs a file descriptor. Raise the hard limit (systemd LimitNOFILE=, container ulimits) and restart."
          page: docs/troubleshooting.md#rejected-connections

  - name: mainstem-cluster
    rules:
      - alert: MainstemGroupsWithoutLeader
        expr: mainstem_raft_groups_without_leader > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} Raft groups without a leader; their streams cannot accept writes"
          action: "Start the nodes that `mainstem cluster status` shows as OFFLINE. Groups recover once they have a quorum."
          page: docs/troubleshooting.md#quorum-loss
      - alert: MainstemCommitStalled
        expr: mainstem_raft_commit_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Raft group {{ $labels.group }} cannot commit on {{ $labels.instance }}; its writes are not acknowledged"
          action: "Find the reason after `Raft group cannot commit` in the log, then check the replicas' links and disks."
          page: docs/troubleshooting.md#stalled-commits
      - alert: MainstemUnderReplicated
        expr: mainstem_streams_under_replicated > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} streams with too few replicas; losing one node may lose their data"
          action: "`mainstem cluster status` lists them. Start or add the missing nodes; the streams then grow automatically."
          page: docs/clustering.md#replica-counts
      - alert: MainstemPeerDown
        expr: mainstem_peer_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          action: "Start the peer if it is down; otherwise check firewalls and certificate expiry. Remove it if it is permanently lost."
          page: docs/clustering.md
      - alert: MainstemPeerDropsMessages
        expr: rate(mainstem_peer_dropped_messages_total[5m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping non-persistent messages for {{ $labels.peer }}"
          action: "Check the peer's load and the network: one of them cannot keep up with publishers. Streams lose no data."
          page: docs/monitoring.md#metrics
      - alert: MainstemReplicaBehind
        expr: mainstem_raft_replication_lag_entries > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A replica of group {{ $labels.group }} is {{ $value }} entries behind"
          action: "Find the node with `mainstem cluster status`. Do not stop another node until it has caught up."
          page: docs/clustering.md
      - alert: MainstemApplyBehind
        expr: mainstem_raft_apply_lag_entries > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} unapplied entries in group {{ $labels.group }}"
          action: "Its disk or CPU cannot keep up with publishers. Compare nodes on the overview dashboard."
          page: docs/monitoring.md#metrics

  - name: mainstem-store
    rules:
      - alert: MainstemStoreReadOnly
        expr: mainstem_log_read_only == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The store on {{ $labels.instance }} is read-only"
          action: "Check the log for a full disk or a corrupt file. For corruption, stop the broker, copy the data directory and run `mainstem doctor` on it."
          page: docs/troubleshooting.md#corrupt-or-read-only-store
      - alert: MainstemDiskFull
        expr: mainstem_log_free_bytes < 256 * 1024 * 1024
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space; publishes are rejected below streams.min_free"
          action: "Free disk space, or purge or delete streams. Writes resume within a second."
          page: docs/troubleshooting.md#rejected-publishes
      - alert: MainstemDiskFillsUp
        expr: predict_linear(mainstem_log_free_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk on {{ $labels.instance }} is predicted to fill within 24 hours"
          action: "Find growing streams with `nats stream report`. Set max_age or max_bytes, or add capacity."
          page: docs/troubleshooting.md#rejected-publishes
      - alert: MainstemSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(mainstem_log_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}, which delays acknowledgements"
          action: "Check for competing I/O (iostat -x 1). Network storage and exhausted burst credits are common causes."
          page: docs/monitoring.md#metrics

  - name: mainstem-clients
    rules:
      - alert: MainstemSlowConsumers
        expr: increase(mainstem_nats_slow_consumers_total[5m]) + increase(mainstem_mqtt_slow_consumers_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} disconnected slow consumers and dropped their buffered messages"
          action: "Find them in `/connz?state=closed`. Speed up their handlers or add members to their queue group."
          page: docs/troubleshooting.md#slow-consumers
      - alert: MainstemPublishersHeldBack
        expr: rate(mainstem_nats_stalled_publishers_total[5m]) + rate(mainstem_mqtt_stalled_publishers_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is throttling publishers because of a slow subscriber"
          action: "Find the subscriber with `/connz?sort=pending`. It is disconnected if its buffer exceeds limits.max_pending."
          page: docs/troubleshooting.md#throttled-publishers
      - alert: MainstemConnectionsNearLimit
        expr: mainstem_nats_connections / (mainstem_nats_max_connections > 0) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its connection limit"
          action: "Look for a client that leaks connections (`/connz?sort=start`), or raise nats.max_connections and reload."
          page: docs/troubleshooting.md#rejected-connections
      - alert: MainstemConsumersBehind
        expr: mainstem_stream_lag > 100000 and deriv(mainstem_stream_lag[15m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A consumer of {{ $labels.stream }} is {{ $value }} messages behind, and its lag is growing"
          action: "Find it with `nats consumer report {{ $labels.stream }}`. Add workers, or look for messages that are never acknowledged."
          page: docs/troubleshooting.md#consumer-lag
      - alert: MainstemMqttMessagesLost
        expr: increase(mainstem_mqtt_denied_messages_total[5m]) + sum without (reason) (increase(mainstem_mqtt_dropped_messages_total{reason="too_large"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped MQTT messages that were not authorized or too large for the recipient"
          action: "Check publish permissions against topics, and clients' Maximum Packet Size against payload sizes."
          page: docs/monitoring.md#metrics
