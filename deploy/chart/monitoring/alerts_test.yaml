# `promtool test rules alerts_test.yaml`: every alert fires for an unhealthy node, and none for a healthy one.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="mainstem", instance="ill"}', values: 0x600 }
      - { series: 'process_start_time_seconds{job="mainstem", instance="ill"}', values: 0+60x600 }
      - { series: 'process_open_fds{job="mainstem", instance="ill"}', values: 95x600 }
      - { series: 'process_max_fds{job="mainstem", instance="ill"}', values: 100x600 }
      - { series: 'mainstem_raft_groups_without_leader{job="mainstem", instance="ill"}', values: 1x600 }
      - { series: 'mainstem_streams_under_replicated{job="mainstem", instance="ill"}', values: 2x600 }
      - { series: 'mainstem_raft_commit_stalled{job="mainstem", instance="ill", group="2"}', values: 1x600 }
      - { series: 'mainstem_raft_apply_stalled_groups{job="mainstem", instance="ill"}', values: 1x600 }
      - { series: 'mainstem_log_disk_stalled{job="mainstem", instance="ill"}', values: 1x600 }
      - { series: 'mainstem_peer_up{job="mainstem", instance="ill", peer="n2"}', values: 0x600 }
      - { series: 'mainstem_peer_dropped_messages_total{job="mainstem", instance="ill", peer="n2"}', values: 0+10x600 }
      - { series: 'mainstem_raft_replication_lag_entries{job="mainstem", instance="ill", group="2"}', values: 20000x600 }
      - { series: 'mainstem_raft_apply_lag_entries{job="mainstem", instance="ill", group="2"}', values: 20000x600 }
      - { series: 'mainstem_log_read_only{job="mainstem", instance="ill"}', values: 1x600 }
      - { series: 'mainstem_log_free_bytes{job="mainstem", instance="ill"}', values: 600000000-1000000x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{job="mainstem", instance="ill", le="0.067108864"}', values: 0x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{job="mainstem", instance="ill", le="0.268435456"}', values: 0+100x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{job="mainstem", instance="ill", le="+Inf"}', values: 0+100x600 }
      - { series: 'mainstem_nats_slow_consumers_total{job="mainstem", instance="ill"}', values: 0+1x600 }
      - { series: 'mainstem_mqtt_slow_consumers_total{job="mainstem", instance="ill"}', values: 0x600 }
      - { series: 'mainstem_nats_stalled_publishers_total{job="mainstem", instance="ill"}', values: 0+100x600 }
      - { series: 'mainstem_mqtt_stalled_publishers_total{job="mainstem", instance="ill"}', values: 0x600 }
      - { series: 'mainstem_nats_connections{job="mainstem", instance="ill"}', values: 95x600 }
      - { series: 'mainstem_nats_max_connections{job="mainstem", instance="ill"}', values: 100x600 }
      - { series: 'mainstem_stream_lag{job="mainstem", instance="ill", stream="ORDERS"}', values: 100000+10x600 }
      - { series: 'mainstem_mqtt_denied_messages_total{job="mainstem", instance="ill"}', values: 0+1x600 }
      - { series: 'mainstem_mqtt_dropped_messages_total{job="mainstem", instance="ill", reason="too_large"}', values: 0x600 }

      - { series: 'up{job="mainstem", instance="well"}', values: 1x600 }
      - { series: 'process_start_time_seconds{job="mainstem", instance="well"}', values: 60x600 }
      - { series: 'process_open_fds{job="mainstem", instance="well"}', values: 80x600 }
      - { series: 'process_max_fds{job="mainstem", instance="well"}', values: 100x600 }
      - { series: 'mainstem_raft_groups_without_leader{job="mainstem", instance="well"}', values: 0x600 }
      - { series: 'mainstem_streams_under_replicated{job="mainstem", instance="well"}', values: 0x470 2x129 }
      - { series: 'mainstem_raft_commit_stalled{job="mainstem", instance="well", group="2"}', values: 0x600 }
      - { series: 'mainstem_raft_apply_stalled_groups{job="mainstem", instance="well"}', values: 0x600 }
      - { series: 'mainstem_log_disk_stalled{job="mainstem", instance="well"}', values: 0x600 }
      - { series: 'mainstem_peer_up{job="mainstem", instance="well", peer="n2"}', values: 1x600 }
      - { series: 'mainstem_peer_dropped_messages_total{job="mainstem", instance="well", peer="n2"}', values: 7x600 }
      - { series: 'mainstem_raft_replication_lag_entries{job="mainstem", instance="well", group="2"}', values: 100x600 }
      - { series: 'mainstem_raft_apply_lag_entries{job="mainstem", instance="well", group="2"}', values: 100x600 }
      - { series: 'mainstem_log_read_only{job="mainstem", instance="well"}', values: 0x600 }
      - { series: 'mainstem_log_free_bytes{job="mainstem", instance="well"}', values: 600000000-1000x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{job="mainstem", instance="well", le="0.067108864"}', values: 0+100x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{job="mainstem", instance="well", le="+Inf"}', values: 0+100x600 }
      - { series: 'mainstem_nats_slow_consumers_total{job="mainstem", instance="well"}', values: 7x600 }
      - { series: 'mainstem_mqtt_slow_consumers_total{job="mainstem", instance="well"}', values: 7x600 }
      - { series: 'mainstem_nats_stalled_publishers_total{job="mainstem", instance="well"}', values: 0+10x600 }
      - { series: 'mainstem_mqtt_stalled_publishers_total{job="mainstem", instance="well"}', values: 7x600 }
      # No limit.
      - { series: 'mainstem_nats_connections{job="mainstem", instance="well"}', values: 95x600 }
      - { series: 'mainstem_nats_max_connections{job="mainstem", instance="well"}', values: 0x600 }
      - { series: 'mainstem_stream_lag{job="mainstem", instance="well", stream="ORDERS"}', values: 200000-10x600 }
      - { series: 'mainstem_mqtt_denied_messages_total{job="mainstem", instance="well"}', values: 7x600 }
      - { series: 'mainstem_mqtt_dropped_messages_total{job="mainstem", instance="well", reason="too_large"}', values: 7x600 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples:
          - { labels: '{alertname="MainstemApplyBehind", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemApplyStalled", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemCommitStalled", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemConnectionsNearLimit", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemConsumersBehind", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDiskFillsUp", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDiskFull", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDiskStalled", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDown", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemGroupsWithoutLeader", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemMqttMessagesLost", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemOpenFilesNearLimit", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemPeerDown", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemPeerDropsMessages", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemPublishersHeldBack", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemReplicaBehind", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemRestarts", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemSlowConsumers", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemSlowDisk", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemStoreReadOnly", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemUnderReplicated", instance="ill"}', value: 1 }

  - name: limits
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x480 }
      - { series: 'mainstem_limit_used{job="mainstem", instance="full", limit="streams.max_store"}', values: 995x480 }
      - { series: 'mainstem_limit_max{job="mainstem", instance="full", limit="streams.max_store"}', values: 1000x480 }
      - { series: 'mainstem_limit_refusals_total{job="mainstem", instance="full", limit="streams.max_store"}', values: 0+1x480 }
      - { series: 'mainstem_limit_used{job="mainstem", instance="growing", limit="streams.max_store"}', values: 0+1x480 }
      - { series: 'mainstem_limit_max{job="mainstem", instance="growing", limit="streams.max_store"}', values: 1000x480 }
      - { series: 'mainstem_limit_refusals_total{job="mainstem", instance="growing", limit="streams.max_store"}', values: 0x480 }
      - { series: 'mainstem_limit_used{job="mainstem", instance="oversized", limit="streams.max_store"}', values: 100x480 }
      - { series: 'mainstem_limit_max{job="mainstem", instance="oversized", limit="streams.max_store"}', values: 1000x480 }
      - { series: 'mainstem_limit_refusals_total{job="mainstem", instance="oversized", limit="streams.max_store"}', values: 0+1x480 }
      - { series: 'mainstem_limit_used{job="mainstem", instance="well", limit="streams.max_store"}', values: 800x480 }
      - { series: 'mainstem_limit_max{job="mainstem", instance="well", limit="streams.max_store"}', values: 1000x480 }
      - { series: 'mainstem_limit_refusals_total{job="mainstem", instance="well", limit="streams.max_store"}', values: 7x480 }
      - { series: 'mainstem_limit_used{job="mainstem", instance="tenant", limit="streams.accounts[].max_streams", account="A"}', values: 9x480 }
      - { series: 'mainstem_limit_max{job="mainstem", instance="tenant", limit="streams.accounts[].max_streams", account="A"}', values: 10x480 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7h
        exp_samples:
          - { labels: '{alertname="MainstemLimitNear", instance="full"}', value: 1 }
          - { labels: '{alertname="MainstemLimitNear", instance="tenant"}', value: 1 }
          - { labels: '{alertname="MainstemLimitRefusals", instance="full"}', value: 1 }
          - { labels: '{alertname="MainstemLimitRefusals", instance="oversized"}', value: 1 }
          - { labels: '{alertname="MainstemStorageFillsUp", instance="growing"}', value: 1 }
          - { labels: '{alertname="MainstemStorageLimitReached", instance="full"}', value: 1 }

  - name: all targets vanish
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem", instance="n1"}', values: 1x5 stale }
      - { series: 'up{job="mainstem", instance="n2"}', values: 1x20 stale }
      - { series: 'up{job="other"}', values: 1x30 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples: []
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 27m
        exp_samples:
          - { labels: '{alertname="MainstemAbsent"}', value: 1 }

  - name: clock
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_clock_skew_seconds{job="mainstem"}', values: 0x20 -60x20 }
      - { series: 'mainstem_clock_peer_skew_seconds{job="mainstem"}', values: 0.01x41 }
      - { series: 'mainstem_clock_steps_total{job="mainstem"}', values: 0x20 1x20 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="MainstemClockSkew"}', value: 1 }
          - { labels: '{alertname="MainstemClockStepped"}', value: 1 }

  - name: zones
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_zone_dependent_groups{job="mainstem"}', values: 2x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="MainstemZoneDependent"}', value: 1 }

  - name: Kafka lag
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="stuck"}', values: 5000x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="stuck"}', values: 70x60 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="slow"}', values: 5000+100x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="slow"}', values: 0+100x60 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="busy"}', values: 90000+10x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="busy"}', values: 0+1000000x60 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="idle"}', values: 3x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="idle"}', values: 70x60 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="mainstem.to.a"}', values: 5000x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="mainstem.to.a"}', values: 70x60 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", group="mainstem.to.b"}', values: 5000x60 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", group="mainstem.to.b"}', values: 0+9000x60 }
      - { series: 'mainstem_kafka_share_awaiting_dead_letter_records{job="mainstem", group="stuck"}', values: 3x60 }
      - { series: 'mainstem_kafka_share_awaiting_dead_letter_records{job="mainstem", group="brief"}', values: 0x25 3x2 0x32 }
      - { series: 'mainstem_kafka_oldest_transaction_seconds{job="mainstem", instance="ill"}', values: 0+60x60 }
      - { series: 'mainstem_kafka_oldest_transaction_seconds{job="mainstem", instance="well"}', values: 30x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemKafkaGroupBehind", group="stuck"}', value: 1 }
          - { labels: '{alertname="MainstemKafkaGroupBehind", group="slow"}', value: 1 }
          - { labels: '{alertname="MainstemForwardingBehind", group="mainstem.to.a"}', value: 1 }
          - { labels: '{alertname="MainstemKafkaDeadLettersStuck", group="stuck"}', value: 1 }
          - { labels: '{alertname="MainstemKafkaTransactionStuck", instance="ill"}', value: 1 }

  - name: queues
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_queue_depth{job="mainstem", queue="growing"}', values: 20000+10x60 }
      - { series: 'mainstem_queue_attached_consumers{job="mainstem", queue="growing"}', values: 1x60 }
      - { series: 'mainstem_queue_depth{job="mainstem", queue="draining"}', values: 90000-100x60 }
      - { series: 'mainstem_queue_attached_consumers{job="mainstem", queue="draining"}', values: 1x60 }
      - { series: 'mainstem_queue_depth{job="mainstem", queue="abandoned"}', values: 5x60 }
      - { series: 'mainstem_queue_attached_consumers{job="mainstem", queue="abandoned"}', values: 1x5 0x55 }
      - { series: 'mainstem_queue_depth{job="mainstem", queue="empty"}', values: 0x60 }
      - { series: 'mainstem_queue_attached_consumers{job="mainstem", queue="empty"}', values: 1x5 0x55 }
      - { series: 'mainstem_queue_depth{job="mainstem", queue="dead-letters"}', values: 5x60 }
      - { series: 'mainstem_queue_attached_consumers{job="mainstem", queue="dead-letters"}', values: 0x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemQueueBacklog", queue="growing"}', value: 1 }
          - { labels: '{alertname="MainstemQueueLostConsumers", queue="abandoned"}', value: 1 }

  - name: alerts keep firing across a leader change
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_queue_depth{job="mainstem", instance="n1", pod="p1"}', values: 20000x29 stale }
      - { series: 'mainstem_queue_depth{job="mainstem", instance="n2", pod="p2"}', values: _x30 20000x30 }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", instance="n1", pod="p1"}', values: 20000x29 stale }
      - { series: 'mainstem_kafka_group_lag{job="mainstem", instance="n2", pod="p2"}', values: _x30 20000x30 }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", instance="n1", pod="p1"}', values: 20000x29 stale }
      - { series: 'mainstem_kafka_group_offset{job="mainstem", instance="n2", pod="p2"}', values: _x30 20000x30 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 32m
        exp_samples:
          - { labels: '{alertname="MainstemQueueBacklog"}', value: 1 }
          - { labels: '{alertname="MainstemKafkaGroupBehind"}', value: 1 }

  - name: MQTT sessions
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_mqtt_sessions{job="mainstem", cluster="ill", state="connected"}', values: 500x60 100x30 }
      - { series: 'mainstem_mqtt_sessions{job="mainstem", cluster="small", state="connected"}', values: 5x60 1x30 }
      - { series: 'mainstem_mqtt_sessions{job="mainstem", cluster="failover", instance="n1", state="connected"}', values: 500x60 0x30 }
      - { series: 'mainstem_mqtt_sessions{job="mainstem", cluster="failover", instance="n2", state="connected"}', values: 500x60 1000x30 }
      - { series: 'mainstem_mqtt_stored_messages{job="mainstem", cluster="ill"}', values: 200000+100x90 }
      - { series: 'mainstem_mqtt_stored_messages{job="mainstem", cluster="well"}', values: 200000x90 }
      - { series: 'mainstem_mqtt_dropped_messages_total{job="mainstem", instance="ill", reason="too_many"}', values: 0+1x90 }
      - { series: 'mainstem_mqtt_dropped_messages_total{job="mainstem", instance="well", reason="too_many"}', values: 7x90 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="MainstemMqttSessionsOffline", cluster="ill", state="connected"}', value: 1 }
          - { labels: '{alertname="MainstemMqttSessionBacklog", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemMqttSessionsOverflow", instance="ill", reason="too_many"}', value: 1 }

  - name: bridges
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_bridge_active{job="mainstem", bridge="ill"}', values: 1x60 }
      - { series: 'mainstem_bridge_active{job="mainstem", bridge="well"}', values: 1x60 }
      - { series: 'mainstem_bridge_connected{job="mainstem", bridge="ill"}', values: 0x60 }
      - { series: 'mainstem_bridge_connected{job="mainstem", bridge="well"}', values: 1x60 }
      - { series: 'mainstem_bridge_connections_total{job="mainstem", bridge="ill"}', values: 0+1x60 }
      - { series: 'mainstem_bridge_connections_total{job="mainstem", bridge="well"}', values: 7x60 }
      - { series: 'mainstem_bridge_stalled{job="mainstem", bridge="ill"}', values: 1x60 }
      - { series: 'mainstem_bridge_stalled{job="mainstem", bridge="well"}', values: 0x60 }
      - { series: 'mainstem_bridge_waiting_messages{job="mainstem", bridge="ill"}', values: 20000+10x60 }
      - { series: 'mainstem_bridge_waiting_messages{job="mainstem", bridge="well"}', values: 90000-100x60 }
      - { series: 'mainstem_bridge_refused_filters{job="mainstem", bridge="ill"}', values: 1x60 }
      - { series: 'mainstem_bridge_refused_filters{job="mainstem", bridge="well"}', values: 0x60 }
      - { series: 'mainstem_bridge_dropped_messages_total{job="mainstem", bridge="ill"}', values: 0x60 }
      - { series: 'mainstem_bridge_dropped_messages_total{job="mainstem", bridge="well"}', values: 7x60 }
      - { series: 'mainstem_bridge_refused_messages_total{job="mainstem", bridge="ill"}', values: 0+1x60 }
      - { series: 'mainstem_bridge_refused_messages_total{job="mainstem", bridge="well"}', values: 7x60 }
      - { series: 'mainstem_bridge_active{job="mainstem", bridge="well", instance="standby"}', values: 0x60 }
      - { series: 'mainstem_bridge_connected{job="mainstem", bridge="well", instance="standby"}', values: 0x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemBridgeDown", bridge="ill"}', value: 1 }
          - { labels: '{alertname="MainstemBridgeFlapping", bridge="ill"}', value: 1 }
          - { labels: '{alertname="MainstemBridgeStalled", bridge="ill"}', value: 1 }
          - { labels: '{alertname="MainstemBridgeBacklog", bridge="ill"}', value: 1 }
          - { labels: '{alertname="MainstemBridgeFiltersRefused", bridge="ill"}', value: 1 }
          - { labels: '{alertname="MainstemBridgeDropsMessages", bridge="ill"}', value: 1 }

  - name: tracing
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_spans_dropped_total{job="mainstem", instance="ill", reason="queue_full"}', values: 0+1x60 }
      - { series: 'mainstem_spans_dropped_total{job="mainstem", instance="well", reason="rate_cap"}', values: 0+1x60 }
      - { series: 'mainstem_spans_dropped_total{job="mainstem", instance="well", reason="export_failed"}', values: 0x27 50x30 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemDropsSpans", instance="ill", reason="queue_full"}', value: 1 }

  - name: leaf nodes
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_leaf_domain_conflicts{job="mainstem"}', values: 1x60 }
      - { series: 'mainstem_leaf_remote_connected{job="mainstem", remote="ill"}', values: 0x60 }
      - { series: 'mainstem_leaf_remote_connected{job="mainstem", remote="well"}', values: 1x27 0x3 }
      - { series: 'mainstem_leaf_remote_connections_total{job="mainstem", remote="ill"}', values: 0+1x60 }
      - { series: 'mainstem_leaf_remote_connections_total{job="mainstem", remote="well"}', values: 7x60 }
      - { series: 'mainstem_leaf_forced_disconnects_total{job="mainstem", reason="slow_consumer"}', values: 0+1x60 }
      - { series: 'mainstem_leaf_forced_disconnects_total{job="mainstem", reason="stale"}', values: 0+1x60 }
      - { series: 'mainstem_leaf_forced_disconnects_total{job="mainstem", reason="loop"}', values: 7x60 }
      - { series: 'mainstem_leaf_dropped_messages_total{job="mainstem", reason="full"}', values: 0+1x60 }
      - { series: 'mainstem_leaf_dropped_messages_total{job="mainstem", reason="denied"}', values: 0+1x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemLeafDomainConflict"}', value: 1 }
          - { labels: '{alertname="MainstemLeafRemoteDown", remote="ill"}', value: 1 }
          - { labels: '{alertname="MainstemLeafRemoteFlapping", remote="ill"}', value: 1 }
          - { labels: '{alertname="MainstemLeafDropsMessages", reason="full"}', value: 1 }
          - { labels: '{alertname="MainstemLeafLinksClosed", reason="slow_consumer"}', value: 1 }

  - name: forwarding
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_kafka_stalled_forwarders{job="mainstem", cluster="ill"}', values: 1x60 }
      - { series: 'mainstem_kafka_stalled_forwarders{job="mainstem", cluster="well"}', values: 0x27 1x3 }
      - { series: 'mainstem_kafka_skipped_records_total{job="mainstem", cluster="ill"}', values: 0+1x60 }
      - { series: 'mainstem_kafka_skipped_records_total{job="mainstem", cluster="well"}', values: 7x60 }
      - { series: 'mainstem_kafka_suspended_routes{job="mainstem", cluster="ill"}', values: 1x60 }
      - { series: 'mainstem_kafka_suspended_routes{job="mainstem", cluster="well"}', values: 0x60 }
      - { series: 'mainstem_suspended_routes{job="mainstem", cluster="ill"}', values: 1x60 }
      - { series: 'mainstem_suspended_routes{job="mainstem", cluster="well"}', values: 0x60 }
      - { series: 'mainstem_routing_failures_total{job="mainstem", cluster="ill"}', values: 0+1x60 }
      - { series: 'mainstem_routing_failures_total{job="mainstem", cluster="well"}', values: 0x27 50x30 }
      - { series: 'mainstem_undeliverable_messages_total{job="mainstem", cluster="ill"}', values: 0+1x60 }
      - { series: 'mainstem_undeliverable_messages_total{job="mainstem", cluster="well"}', values: 7x60 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="MainstemForwardingStalled", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemForwardingSkipsRecords", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemTopicRoutesSuspended", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemQueueRoutesSuspended", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemRoutingFailures", cluster="ill"}', value: 1 }
          - { labels: '{alertname="MainstemUndeliverableMessages", cluster="ill"}', value: 1 }

  - name: data integrity
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'process_start_time_seconds{job="mainstem", instance="well"}', values: 0x120 }
      - { series: 'process_start_time_seconds{job="mainstem", instance="started"}', values: _x60 3600x60 }
      - { series: 'mainstem_storage_unreadable_messages{job="mainstem", instance="ill"}', values: 1x120 }
      - { series: 'mainstem_storage_unreadable_messages{job="mainstem", instance="well"}', values: 0x89 1 0x30 }
      - { series: 'mainstem_storage_damage_found_total{job="mainstem", instance="ill"}', values: 0x60 1x60 }
      - { series: 'mainstem_storage_damage_found_total{job="mainstem", instance="well"}', values: 7x120 }
      - { series: 'mainstem_storage_damage_found_total{job="mainstem", instance="started"}', values: _x60 1x60 }
      - { series: 'mainstem_storage_damage_outstanding{job="mainstem", instance="unrepaired"}', values: 1x120 }
      - { series: 'mainstem_storage_damage_outstanding{job="mainstem", instance="well"}', values: 0x120 }
      - { series: 'mainstem_storage_pending_erasures{job="mainstem", instance="ill"}', values: 1+1x120 }
      - { series: 'mainstem_storage_pending_erasures{job="mainstem", instance="well"}', values: 500-1x120 }
      # The test's clock starts at 0, so these scrubs were due eight and six days earlier.
      - { series: 'mainstem_storage_scrub_due_timestamp_seconds{job="mainstem", instance="ill"}', values: -691200x120 }
      - { series: 'mainstem_storage_scrub_due_timestamp_seconds{job="mainstem", instance="well"}', values: -518400x120 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="MainstemMessagesUnreadable", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDamageFound", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDamageFound", instance="started"}', value: 1 }
          - { labels: '{alertname="MainstemDamageFound", instance="unrepaired"}', value: 1 }
          - { labels: '{alertname="MainstemScrubOverdue", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemErasuresStuck", instance="ill"}', value: 1 }

  - name: tiered storage
    interval: 1m
    input_series:
      - { series: 'up{job="mainstem"}', values: 1x120 }
      - { series: 'mainstem_tier_alarm{job="mainstem", instance="ill", kind="bucket_unavailable"}', values: 1x120 }
      - { series: 'mainstem_tier_alarm{job="mainstem", instance="well", kind="bucket_unavailable"}', values: 0x87 1x3 }
      - { series: 'mainstem_tier_alarm{job="mainstem", cluster="ill", kind="object_damaged"}', values: 1x120 }
      - { series: 'mainstem_tier_alarm{job="mainstem", cluster="well", kind="object_damaged"}', values: 0x120 }
      - { series: 'mainstem_tier_backlog_bytes{job="mainstem", instance="n1", topic="growing"}', values: 0+1e8x79 stale }
      - { series: 'mainstem_tier_backlog_bytes{job="mainstem", instance="n2", topic="growing"}', values: _x80 8e9+1e8x40 }
      - { series: 'mainstem_tier_backlog_bytes{job="mainstem", topic="small"}', values: 0+1e6x120 }
      - { series: 'mainstem_tier_backlog_bytes{job="mainstem", topic="draining"}', values: 9e10-1e8x120 }
      - { series: 'mainstem_tier_backlog_bytes{job="mainstem", topic="periodic"}', values: 2e9+1e8x24 2e9+1e8x24 2e9+1e8x24 2e9+1e8x24 }
    promql_expr_test:
      - expr: count without (alertstate, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="MainstemBucketUnavailable", instance="ill", kind="bucket_unavailable"}', value: 1 }
          - { labels: '{alertname="MainstemObjectDamaged", cluster="ill", kind="object_damaged"}', value: 1 }
          - { labels: '{alertname="MainstemUploadBacklog", topic="growing"}', value: 1 }
