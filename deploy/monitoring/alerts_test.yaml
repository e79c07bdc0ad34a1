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
      - { series: 'mainstem_raft_groups_without_leader{instance="ill"}', values: 1x600 }
      - { series: 'mainstem_streams_under_replicated{instance="ill"}', values: 2x600 }
      - { series: 'mainstem_raft_commit_stalled{instance="ill", group="2"}', values: 1x600 }
      - { series: 'mainstem_peer_up{instance="ill", peer="n2"}', values: 0x600 }
      - { series: 'mainstem_peer_dropped_messages_total{instance="ill", peer="n2"}', values: 0+10x600 }
      - { series: 'mainstem_raft_replication_lag_entries{instance="ill", group="2"}', values: 20000x600 }
      - { series: 'mainstem_raft_apply_lag_entries{instance="ill", group="2"}', values: 20000x600 }
      - { series: 'mainstem_log_read_only{instance="ill"}', values: 1x600 }
      - { series: 'mainstem_log_free_bytes{instance="ill"}', values: 600000000-1000000x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{instance="ill", le="0.067108864"}', values: 0x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{instance="ill", le="0.268435456"}', values: 0+100x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{instance="ill", le="+Inf"}', values: 0+100x600 }
      - { series: 'mainstem_nats_slow_consumers_total{instance="ill"}', values: 0+1x600 }
      - { series: 'mainstem_mqtt_slow_consumers_total{instance="ill"}', values: 0x600 }
      - { series: 'mainstem_nats_stalled_publishers_total{instance="ill"}', values: 0+100x600 }
      - { series: 'mainstem_mqtt_stalled_publishers_total{instance="ill"}', values: 0x600 }
      - { series: 'mainstem_nats_connections{instance="ill"}', values: 95x600 }
      - { series: 'mainstem_nats_max_connections{instance="ill"}', values: 100x600 }
      - { series: 'mainstem_stream_lag{instance="ill", stream="ORDERS"}', values: 100000+10x600 }
      - { series: 'mainstem_mqtt_denied_messages_total{instance="ill"}', values: 0+1x600 }
      - { series: 'mainstem_mqtt_dropped_messages_total{instance="ill", reason="too_large"}', values: 0x600 }

      - { series: 'up{job="mainstem", instance="well"}', values: 1x600 }
      - { series: 'process_start_time_seconds{job="mainstem", instance="well"}', values: 60x600 }
      - { series: 'process_open_fds{job="mainstem", instance="well"}', values: 80x600 }
      - { series: 'process_max_fds{job="mainstem", instance="well"}', values: 100x600 }
      - { series: 'mainstem_raft_groups_without_leader{instance="well"}', values: 0x600 }
      - { series: 'mainstem_streams_under_replicated{instance="well"}', values: 0x470 2x129 }
      - { series: 'mainstem_raft_commit_stalled{instance="well", group="2"}', values: 0x600 }
      - { series: 'mainstem_peer_up{instance="well", peer="n2"}', values: 1x600 }
      - { series: 'mainstem_peer_dropped_messages_total{instance="well", peer="n2"}', values: 7x600 }
      - { series: 'mainstem_raft_replication_lag_entries{instance="well", group="2"}', values: 100x600 }
      - { series: 'mainstem_raft_apply_lag_entries{instance="well", group="2"}', values: 100x600 }
      - { series: 'mainstem_log_read_only{instance="well"}', values: 0x600 }
      - { series: 'mainstem_log_free_bytes{instance="well"}', values: 600000000-1000x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{instance="well", le="0.067108864"}', values: 0+100x600 }
      - { series: 'mainstem_log_fsync_seconds_bucket{instance="well", le="+Inf"}', values: 0+100x600 }
      - { series: 'mainstem_nats_slow_consumers_total{instance="well"}', values: 7x600 }
      - { series: 'mainstem_mqtt_slow_consumers_total{instance="well"}', values: 7x600 }
      - { series: 'mainstem_nats_stalled_publishers_total{instance="well"}', values: 0+10x600 }
      - { series: 'mainstem_mqtt_stalled_publishers_total{instance="well"}', values: 7x600 }
      # No limit.
      - { series: 'mainstem_nats_connections{instance="well"}', values: 95x600 }
      - { series: 'mainstem_nats_max_connections{instance="well"}', values: 0x600 }
      - { series: 'mainstem_stream_lag{instance="well", stream="ORDERS"}', values: 200000-10x600 }
      - { series: 'mainstem_mqtt_denied_messages_total{instance="well"}', values: 7x600 }
      - { series: 'mainstem_mqtt_dropped_messages_total{instance="well", reason="too_large"}', values: 7x600 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples:
          - { labels: '{alertname="MainstemApplyBehind", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemCommitStalled", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemConnectionsNearLimit", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemConsumersBehind", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDiskFillsUp", instance="ill"}', value: 1 }
          - { labels: '{alertname="MainstemDiskFull", instance="ill"}', value: 1 }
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
