# Prometheus alerting rules. `action` is the first step to take; `page` points into the manual.
#
# Every selector starts with the same job matcher, which the chart replaces to select one release.
# Aggregating `without (instance, pod)` keeps an alert firing when leadership moves to another node.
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
          page: docs/operate/troubleshooting.md#node-down
      # Service discovery drops the targets of deleted pods, so MainstemDown has nothing to match.
      - alert: MainstemAbsent
        expr: absent(up{job="mainstem"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no Mainstem targets, so no other Mainstem alert can fire"
          action: "Check that the pods or hosts exist, then check service discovery on the targets page of Prometheus."
          page: docs/operate/monitoring.md#prometheus
      - alert: MainstemRestarts
        expr: changes(process_start_time_seconds{job="mainstem"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is restarting repeatedly"
          action: "Check its log for ERROR lines before each start, and the system log for the OOM killer."
          page: docs/operate/troubleshooting.md#node-down
      - alert: MainstemOpenFilesNearLimit
        expr: process_open_fds{job="mainstem"} / process_max_fds{job="mainstem"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its open file limit"
          action: "Each connection needs a file descriptor. Raise the hard limit (systemd LimitNOFILE=, container ulimits) and restart."
          page: docs/operate/troubleshooting.md#rejected-connections

  - name: mainstem-clock
    rules:
      - alert: MainstemClockSkew
        expr: abs(mainstem_clock_skew_seconds{job="mainstem"}) > 2 or abs(mainstem_clock_peer_skew_seconds{job="mainstem"}) > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} or of a peer is off by {{ $value | humanizeDuration }}"
          action: "Correct the clock and check NTP. Until then the node uses the time that most nodes agree on."
          page: docs/operate/troubleshooting.md#clock-skew
      - alert: MainstemClockStepped
        expr: increase(mainstem_clock_steps_total{job="mainstem"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The system clock of {{ $labels.instance }} stepped"
          action: "Check the time and NTP. The log says whether the step was accepted."
          page: docs/operate/troubleshooting.md#clock-skew

  - name: mainstem-cluster
    rules:
      - alert: MainstemGroupsWithoutLeader
        expr: mainstem_raft_groups_without_leader{job="mainstem"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} Raft groups without a leader; their streams cannot accept writes"
          action: "Start the nodes that `mainstem cluster status` shows as OFFLINE. Groups recover once they have a quorum."
          page: docs/operate/troubleshooting.md#quorum-loss
      - alert: MainstemCommitStalled
        expr: mainstem_raft_commit_stalled{job="mainstem"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Raft group {{ $labels.group }} cannot commit on {{ $labels.instance }}; its writes are not acknowledged"
          action: "Find the reason after `Raft group cannot commit` in the log, then check the replicas' links and disks."
          page: docs/operate/troubleshooting.md#stalled-commits
      - alert: MainstemApplyStalled
        expr: mainstem_raft_apply_stalled_groups{job="mainstem"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} Raft groups that apply no entries; their streams and queues are waiting"
          action: "Find the group after `Raft group has applied nothing` in the log, then check the node's disk and CPU."
          page: docs/operate/troubleshooting.md#stalled-apply
      - alert: MainstemDiskStalled
        expr: mainstem_log_disk_stalled{job="mainstem"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not complete writes in time; its replicas fall behind"
          action: "Check the volume with `iostat -x` and `dmesg`, and repair or replace it. The node returns by itself."
          page: docs/operate/troubleshooting.md#stalled-disk
      - alert: MainstemUnderReplicated
        expr: mainstem_streams_under_replicated{job="mainstem"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} streams with too few replicas; losing one node may lose their data"
          action: "`mainstem cluster status` lists them. Start or add the missing nodes; the streams then grow automatically."
          page: docs/deploy/clustering.md#replica-counts
      - alert: MainstemZoneDependent
        expr: max without (instance, pod) (mainstem_zone_dependent_groups{job="mainstem"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} Raft groups would lose their quorum if one zone failed"
          action: "Run nodes in at least three zones and set cluster.zone on all of them. Replicas then move automatically."
          page: docs/deploy/clustering.md#zones
      - alert: MainstemPeerDown
        expr: mainstem_peer_up{job="mainstem"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          action: "Start the peer if it is down; otherwise check firewalls and certificate expiry. Remove it if it is permanently lost. If `mainstem cluster status` lists it twice, it started without its data: restart it with its volume, or give up its single-replica streams with `mainstem cluster remove NAME --force --accept-loss`."
          page: docs/operate/troubleshooting.md#node-down
      - alert: MainstemPeerDropsMessages
        expr: rate(mainstem_peer_dropped_messages_total{job="mainstem"}[5m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping non-persistent messages for {{ $labels.peer }}"
          action: "Check the peer's load and the network: one of them cannot keep up with publishers. Streams lose no data."
          page: docs/operate/troubleshooting.md#slow-node
      - alert: MainstemReplicaBehind
        expr: mainstem_raft_replication_lag_entries{job="mainstem"} > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A replica of group {{ $labels.group }} is {{ $value }} entries behind"
          action: "Find the node with `mainstem cluster status`. Do not stop another node until it has caught up."
          page: docs/operate/troubleshooting.md#slow-node
      - alert: MainstemApplyBehind
        expr: mainstem_raft_apply_lag_entries{job="mainstem"} > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} unapplied entries in group {{ $labels.group }}"
          action: "Its disk or CPU cannot keep up with publishers. Compare nodes on the overview dashboard."
          page: docs/operate/troubleshooting.md#slow-node

  - name: mainstem-store
    rules:
      - alert: MainstemStoreReadOnly
        expr: mainstem_log_read_only{job="mainstem"} == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The store on {{ $labels.instance }} is read-only"
          action: "Check the log for a full disk or a corrupt file. For corruption, stop the broker, copy the data directory and run `mainstem doctor` on it."
          page: docs/operate/troubleshooting.md#corrupt-or-read-only-store
      - alert: MainstemMessagesUnreadable
        expr: mainstem_storage_unreadable_messages{job="mainstem"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found no good copy of {{ $value }} damaged messages"
          action: "List them with `mainstem cluster scrub --status`, and start any replica that is down. If they are lost, run `mainstem cluster accept-loss`."
          page: docs/operate/troubleshooting.md#damaged-messages
      # The second term covers damage found at startup, before the first scrape.
      - alert: MainstemDamageFound
        expr: >-
          increase(mainstem_storage_damage_found_total{job="mainstem"}[1h]) > 0
          or (mainstem_storage_damage_found_total{job="mainstem"} > 0 and time() - process_start_time_seconds{job="mainstem"} < 3600)
          or mainstem_storage_damage_outstanding{job="mainstem"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk"
          action: "Run `mainstem cluster scrub`, and check the kernel log and the disk's health. Replace the disk if damage recurs."
          page: docs/operate/troubleshooting.md#damaged-messages
      - alert: MainstemScrubOverdue
        expr: time() - (mainstem_storage_scrub_due_timestamp_seconds{job="mainstem"} != 0) > 7 * 24 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not finished the scrub that was due {{ $value | humanizeDuration }} ago"
          action: "Check its progress with `mainstem cluster scrub --status`. Raise streams.scrub_rate if it is too slow for the store."
          page: docs/operate/operations.md#scrub
      - alert: MainstemErasuresStuck
        expr: >-
          mainstem_storage_pending_erasures{job="mainstem"} > 0
          and resets(mainstem_storage_pending_erasures{job="mainstem"}[15m]) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} secure deletes whose bytes are not being erased"
          action: "Check its log, and that its disk has free space and its store is writable."
          page: docs/operate/troubleshooting.md#pending-erasures
      - alert: MainstemDiskFull
        expr: mainstem_log_free_bytes{job="mainstem"} < 256 * 1024 * 1024
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space; publishes are rejected below streams.min_free"
          action: "Free disk space, or purge or delete streams. Writes resume within a second."
          page: docs/operate/troubleshooting.md#rejected-publishes
      - alert: MainstemDiskFillsUp
        expr: predict_linear(mainstem_log_free_bytes{job="mainstem"}[6h], 24 * 3600) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk on {{ $labels.instance }} is predicted to fill within 24 hours"
          action: "Find growing streams with `nats stream report`. Set max_age or max_bytes, or add capacity."
          page: docs/operate/troubleshooting.md#rejected-publishes
      - alert: MainstemSlowDisk
        expr: histogram_quantile(0.99, rate(mainstem_log_fsync_seconds_bucket{job="mainstem"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}, which delays acknowledgements"
          action: "Check for competing I/O (iostat -x 1). Network storage and exhausted burst credits are common causes."
          page: docs/operate/troubleshooting.md#slow-node

  - name: mainstem-tiered-storage
    rules:
      - alert: MainstemBucketUnavailable
        expr: mainstem_tier_alarm{job="mainstem", kind="bucket_unavailable"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its bucket; uploads and readers of remote records are waiting"
          action: "Find the store's error in the log, then check the network and the credentials. Records stay on disk meanwhile, so watch the free space."
          page: docs/operate/tiered-storage.md#alarms
      - alert: MainstemObjectDamaged
        expr: max without (instance, pod) (mainstem_tier_alarm{job="mainstem", kind="object_damaged"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "An object with retained records is missing from the bucket or corrupt; its readers are waiting"
          action: "Find the topic in mainstem_tier_damaged_objects, and the object in the log. Check the bucket's lifecycle rules, and restore the object."
          page: docs/operate/tiered-storage.md#alarms
      # A healthy backlog rises and falls with each upload, so this compares it with its earlier peak.
      - alert: MainstemUploadBacklog
        expr: |-
          sum without (instance, pod) (mainstem_tier_backlog_bytes{job="mainstem"}) > 1024 * 1024 * 1024
            > max_over_time(sum without (instance, pod) (mainstem_tier_backlog_bytes{job="mainstem"})[30m:1m] offset 15m)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Topic {{ $labels.topic }} has {{ $value | humanize1024 }}B that are not uploaded, and the backlog is growing"
          action: "Check the bucket's errors and throughput on the tiered storage dashboard, and the warnings of `mainstem topic info`. The backlog stays on disk."
          page: docs/operate/tiered-storage.md#alarms

  - name: mainstem-limits
    rules:
      # MainstemConnectionsNearLimit covers nats.max_connections.
      - alert: MainstemLimitNear
        expr: mainstem_limit_used{job="mainstem", limit!="nats.max_connections"} / mainstem_limit_max{job="mainstem"} >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of {{ $labels.limit }}{{ with $labels.account }} in account {{ . }}{{ end }}"
          action: "Reduce the usage, or raise the limit and reload, before clients are refused."
          page: docs/operate/troubleshooting.md#limits
      - alert: MainstemStorageFillsUp
        expr: |-
          predict_linear(mainstem_limit_used{job="mainstem", limit=~".*max_(store|memory)"}[6h], 24 * 3600)
            > mainstem_limit_max{job="mainstem"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is predicted to reach {{ $labels.limit }}{{ with $labels.account }} in account {{ . }}{{ end }} within 24 hours"
          action: "Find growing streams and topics with `nats stream report`. Give them a retention, or raise the limit."
          page: docs/operate/troubleshooting.md#limits
      - alert: MainstemStorageLimitReached
        expr: |-
          increase(mainstem_limit_refusals_total{job="mainstem", limit=~"streams[.]max_(store|memory)"}[5m]) > 0
            and mainstem_limit_used{job="mainstem"} / mainstem_limit_max{job="mainstem"} >= 0.9
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has reached {{ $labels.limit }} and refuses messages"
          action: "Purge or delete streams and topics, or raise the limit and reload. Writes resume at once."
          page: docs/operate/troubleshooting.md#limits
      - alert: MainstemLimitRefusals
        expr: increase(mainstem_limit_refusals_total{job="mainstem"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused requests at the limit {{ $labels.limit }}"
          action: "Find the account and what was refused after `limit {{ $labels.limit }} reached` in the log."
          page: docs/operate/troubleshooting.md#limits
      - alert: MainstemDropsSpans
        expr: increase(mainstem_spans_dropped_total{job="mainstem", reason!~"rate_cap|fan_out"}[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot export its spans ({{ $labels.reason }})"
          action: "Check the OpenTelemetry collector, and find the cause after `dropped spans` in the log. Messages are not affected."
          page: docs/operate/tracing.md#dropped-spans

  - name: mainstem-clients
    rules:
      - alert: MainstemSlowConsumers
        expr: increase(mainstem_nats_slow_consumers_total{job="mainstem"}[5m]) + increase(mainstem_mqtt_slow_consumers_total{job="mainstem"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} disconnected slow consumers and dropped their buffered messages"
          action: "Find them in `/connz?state=closed`. Speed up their handlers or add members to their queue group."
          page: docs/operate/troubleshooting.md#slow-consumers
      - alert: MainstemPublishersHeldBack
        expr: rate(mainstem_nats_stalled_publishers_total{job="mainstem"}[5m]) + rate(mainstem_mqtt_stalled_publishers_total{job="mainstem"}[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is throttling publishers because of a slow subscriber"
          action: "Find the subscriber with `/connz?sort=pending`. It is disconnected if its buffer exceeds limits.max_pending."
          page: docs/operate/troubleshooting.md#throttled-publishers
      - alert: MainstemConnectionsNearLimit
        expr: mainstem_nats_connections{job="mainstem"} / (mainstem_nats_max_connections{job="mainstem"} > 0) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its connection limit"
          action: "Look for a client that leaks connections (`/connz?sort=start`), or raise nats.max_connections and reload."
          page: docs/operate/troubleshooting.md#rejected-connections
      - alert: MainstemConsumersBehind
        expr: mainstem_stream_lag{job="mainstem"} > 100000 and deriv(mainstem_stream_lag{job="mainstem"}[15m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A consumer of {{ $labels.stream }} is {{ $value }} messages behind, and its lag is growing"
          action: "Find it with `nats consumer report {{ $labels.stream }}`. Add workers, or look for messages that are never acknowledged."
          page: docs/operate/troubleshooting.md#consumer-lag
      - alert: MainstemMqttMessagesLost
        expr: increase(mainstem_mqtt_denied_messages_total{job="mainstem"}[5m]) + sum without (reason) (increase(mainstem_mqtt_dropped_messages_total{job="mainstem", reason="too_large"}[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped MQTT messages that were not authorized or too large for the recipient"
          action: "Check publish permissions against topics, and clients' Maximum Packet Size against payload sizes."
          page: docs/operate/troubleshooting.md#mqtt-clients

  - name: mainstem-kafka
    rules:
      # Lag is compared with the group's own progress, because a busy group always has many uncommitted records.
      - alert: MainstemKafkaGroupBehind
        expr: |-
          max without (instance, pod) (mainstem_kafka_group_lag{job="mainstem", group!~"mainstem[.]to[.].+"}) > 1000
            > max without (instance, pod) (mainstem_kafka_group_offset{job="mainstem"})
            - max without (instance, pod) (mainstem_kafka_group_offset{job="mainstem"} offset 10m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Consumer group {{ $labels.group }} is {{ $value | humanize }} records behind on {{ $labels.topic }}, more than it consumed in 10 minutes"
          action: "Check its members and partitions with `mainstem kafka groups`. Restart or add consumers, or delete the group if it is abandoned."
          page: docs/operate/troubleshooting.md#consumer-lag
      - alert: MainstemKafkaDeadLettersStuck
        expr: max without (instance, pod) (mainstem_kafka_share_awaiting_dead_letter_records{job="mainstem"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The dead-letter topic of share group {{ $labels.group }} has not stored {{ $value | humanize }} records of {{ $labels.topic }}"
          action: "Find the reason after `cannot store a dead letter` in the log. The records count toward the group's lock limit."
          page: docs/operate/troubleshooting.md#consumer-lag
      - alert: MainstemKafkaTransactionStuck
        expr: mainstem_kafka_oldest_transaction_seconds{job="mainstem"} > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }} and blocks read_committed consumers"
          action: "Find it with `kafka-transactions.sh list`, then restart its producer or terminate it."
          page: docs/develop/kafka/transactions.md#finding-a-transaction-that-blocks-consumers

  - name: mainstem-queues
    rules:
      - alert: MainstemQueueBacklog
        expr: |-
          max without (instance, pod) (mainstem_queue_depth{job="mainstem"}) > 10000
            and deriv(max without (instance, pod) (mainstem_queue_depth{job="mainstem"})[15m:1m]) >= 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value | humanize }} ready messages and is not draining"
          action: "Check its consumers and unacknowledged messages with `mainstem queue ls`. Add consumers or raise their prefetch."
          page: docs/operate/troubleshooting.md#queue-backlog
      # Only queues that had a consumer in the last day: delay and dead-letter queues normally have none.
      - alert: MainstemQueueLostConsumers
        expr: |-
          max without (instance, pod) (mainstem_queue_depth{job="mainstem"}) > 0
            and max without (instance, pod) (mainstem_queue_attached_consumers{job="mainstem"}) == 0
            and max without (instance, pod) (max_over_time(mainstem_queue_attached_consumers{job="mainstem"}[1d])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value | humanize }} ready messages and has lost all its consumers"
          action: "Restart the consuming application, or delete the queue if it is no longer used."
          page: docs/operate/troubleshooting.md#queue-backlog

  - name: mainstem-mqtt-sessions
    rules:
      - alert: MainstemMqttSessionsOffline
        expr: |-
          sum without (instance, pod) (mainstem_mqtt_sessions{job="mainstem", state="connected"})
            / (sum without (instance, pod) (mainstem_mqtt_sessions{job="mainstem", state="connected"} offset 1h) >= 100) < 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Connected MQTT sessions are at {{ $value | humanizePercentage }} of their number an hour ago"
          action: "Check the load balancer, certificate expiry and authentication failures. `mainstem mqtt clients --state away` lists offline sessions."
          page: docs/operate/troubleshooting.md#mqtt-clients
      - alert: MainstemMqttSessionBacklog
        expr: |-
          sum without (instance, pod) (mainstem_mqtt_stored_messages{job="mainstem"}) > 100000
            and deriv(sum without (instance, pod) (mainstem_mqtt_stored_messages{job="mainstem"})[30m:1m]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} messages are stored for MQTT sessions, and the number keeps growing"
          action: "Find the backlogs with `mainstem mqtt clients`. Delete abandoned sessions, or set mqtt.max_session_messages."
          page: docs/operate/troubleshooting.md#mqtt-clients
      - alert: MainstemMqttSessionsOverflow
        expr: increase(mainstem_mqtt_dropped_messages_total{job="mainstem", reason="too_many"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped messages of offline MQTT sessions that reached their limit"
          action: "Find them with `mainstem mqtt clients --state away`. Reconnect the clients, or raise mqtt.max_session_messages and mqtt.max_session_bytes."
          page: docs/operate/troubleshooting.md#mqtt-clients

  - name: mainstem-bridges
    rules:
      - alert: MainstemBridgeDown
        expr: max without (instance, pod) (mainstem_bridge_active{job="mainstem"} - mainstem_bridge_connected{job="mainstem"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} is not connected to its remote broker"
          action: "`mainstem bridge ls` shows the last error. Check the remote broker, credentials and certificates."
          page: docs/operate/troubleshooting.md#mqtt-bridges
      - alert: MainstemBridgeFlapping
        expr: increase(mainstem_bridge_connections_total{job="mainstem"}[15m]) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} keeps reconnecting"
          action: "Check the network, and whether another client uses the same client ID on the remote broker."
          page: docs/operate/troubleshooting.md#mqtt-bridges
      - alert: MainstemBridgeStalled
        expr: max without (instance, pod) (mainstem_bridge_stalled{job="mainstem"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} is stalled in direction {{ $labels.direction }} because the receiving broker is full"
          action: "Free space or raise the limits on the remote broker (out) or on this one (in)."
          page: docs/operate/troubleshooting.md#mqtt-bridges
      - alert: MainstemBridgeBacklog
        expr: |-
          max without (instance, pod) (mainstem_bridge_waiting_messages{job="mainstem"}) > 10000
            and deriv(max without (instance, pod) (mainstem_bridge_waiting_messages{job="mainstem"})[15m:1m]) >= 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Bridge {{ $labels.bridge }} has {{ $value | humanize }} waiting messages and is not catching up"
          action: "Check the connection with `mainstem bridge ls`, then the link's bandwidth and the remote broker's load."
          page: docs/operate/troubleshooting.md#mqtt-bridges
      - alert: MainstemBridgeFiltersRefused
        expr: max without (instance, pod) (mainstem_bridge_refused_filters{job="mainstem"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} filters of bridge {{ $labels.bridge }} are refused, so their topics are not forwarded"
          action: "Find them under refused_filters in `/bridgez`, and grant the bridge's user access."
          page: docs/operate/troubleshooting.md#mqtt-bridges
      - alert: MainstemBridgeDropsMessages
        expr: |-
          increase(mainstem_bridge_dropped_messages_total{job="mainstem"}[10m])
            + increase(mainstem_bridge_refused_messages_total{job="mainstem"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Messages of bridge {{ $labels.bridge }} were dropped or rejected in direction {{ $labels.direction }}"
          action: "Check the receiving broker's permissions and packet size limit. QoS 0 messages are also dropped when the link is too slow."
          page: docs/operate/troubleshooting.md#mqtt-bridges

  - name: mainstem-leaf-nodes
    rules:
      - alert: MainstemLeafRemoteDown
        expr: mainstem_leaf_remote_connected{job="mainstem"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no leaf link to {{ $labels.remote }} for account {{ $labels.account }}"
          action: "`mainstem leaf ls` shows the last error. Check the hub, credentials and certificates."
          page: docs/operate/troubleshooting.md#leaf-links
      - alert: MainstemLeafRemoteFlapping
        expr: increase(mainstem_leaf_remote_connections_total{job="mainstem"}[15m]) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leaf link from {{ $labels.instance }} to {{ $labels.remote }} keeps reconnecting"
          action: "Check the network, and whether another leaf has the same server name."
          page: docs/operate/troubleshooting.md#leaf-links
      - alert: MainstemLeafDomainConflict
        expr: mainstem_leaf_domain_conflicts{job="mainstem"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees two leaves with one JetStream domain, so one's streams are not copied"
          action: "`mainstem leaf ls` shows the links. Give each leaf its own domain, or stop one."
          page: docs/operate/troubleshooting.md#leaf-links
      - alert: MainstemLeafDropsMessages
        expr: increase(mainstem_leaf_dropped_messages_total{job="mainstem", reason!="denied"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} dropped messages on a leaf link ({{ $labels.reason }})"
          action: "full: send less over the link, or copy a stream across it. oversized: use the same max_payload on both sides."
          page: docs/operate/troubleshooting.md#leaf-links
      - alert: MainstemLeafLinksClosed
        expr: increase(mainstem_leaf_forced_disconnects_total{job="mainstem", reason=~"slow_consumer|loop"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closed a leaf link ({{ $labels.reason }}), which loses live messages"
          action: "The log names the link. Send less over a slow link, or remove the remote that closes the loop."
          page: docs/operate/troubleshooting.md#leaf-links

  - name: mainstem-forwarding
    rules:
      - alert: MainstemForwardingStalled
        expr: sum without (instance, pod) (mainstem_kafka_stalled_forwarders{job="mainstem"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} Kafka partitions cannot forward their records"
          action: "A destination of mainstem.to is full or has no leader. Drain it, raise its limits or restore its quorum."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemForwardingBehind
        expr: |-
          max without (instance, pod) (mainstem_kafka_group_lag{job="mainstem", group=~"mainstem[.]to[.].+"}) > 1000
            > max without (instance, pod) (mainstem_kafka_group_offset{job="mainstem"})
            - max without (instance, pod) (mainstem_kafka_group_offset{job="mainstem"} offset 10m)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Forwarding of topic {{ $labels.topic }} is {{ $value | humanize }} records behind, more than it forwarded in 10 minutes"
          action: "Look for a full destination or an open transaction. If mainstem.to was removed, delete the consumer group {{ $labels.group }}."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemForwardingSkipsRecords
        expr: increase(mainstem_kafka_skipped_records_total{job="mainstem"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} did not forward some Kafka records: {{ $labels.reason }}"
          action: "Find the topic and offset after `mainstem.to skipped records` in the log."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemTopicRoutesSuspended
        expr: max without (instance, pod) (mainstem_kafka_suspended_routes{job="mainstem"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} mainstem.from or mainstem.to settings are suspended"
          action: "Restore the owner's permissions, or set the value again as another user. The log names the topics."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemQueueRoutesSuspended
        expr: max without (instance, pod) (mainstem_suspended_routes{job="mainstem"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} routes of kind {{ $labels.kind }} are suspended because their owners lost permission"
          action: "Restore the owner's permissions. The log names the routes."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemRoutingFailures
        expr: rate(mainstem_routing_failures_total{job="mainstem"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps failing to store routed messages: {{ $labels.reason }}"
          action: "Look for a queue, stream or topic that is full, has a lower message size limit or has no leader."
          page: docs/operate/troubleshooting.md#forwarding
      - alert: MainstemUndeliverableMessages
        expr: increase(mainstem_undeliverable_messages_total{job="mainstem"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} {{ $labels.outcome }} undeliverable messages from {{ $labels.source }}"
          action: "Find the reason in the log, or in the Undeliverable-Reason header in the stream $MAINSTEM_undeliverable."
          page: docs/operate/troubleshooting.md#forwarding
