# Run with: promtool test rules rules-test.yml
# Each test lists all alerts that fire, so a false alarm of any other rule fails it too.
rule_files:
  - rules.yml
evaluation_interval: 1m

tests:
  - name: long jobs, back-offs, some retries and a brief peak fire nothing
    interval: 1m
    input_series:
      - series: 'oms_group_oldest_ready_age_seconds{queue="a", group="g"}'
        values: '0x20 900 0x40'
      - series: 'oms_group_consumers{queue="a", group="g"}'
        values: '1x60'
      - series: 'oms_group_acknowledged_messages_total{queue="a", group="g"}'
        values: '5x60'
      - series: 'oms_group_oldest_message_age_seconds{queue="a", group="g"}'
        values: '0+60x60'
      - series: 'oms_group_lag_messages{queue="a", group="g"}'
        values: '10x60'
      - series: 'oms_group_received_messages_total{queue="a", group="g"}'
        values: '0+100x60'
      - series: 'oms_group_redelivered_messages_total{queue="a", group="g"}'
        values: '0+30x60'
      - series: 'oms_queue_dropped_messages_total{queue="a", reason="filtered"}'
        values: '0+9x60'
      - series: 'oms_queue_dropped_messages_total{queue="a", reason="retention"}'
        values: '7x60'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples: []
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples: []

  - name: old work fires the one alert that names its cause
    interval: 1m
    input_series:
      - series: 'oms_group_oldest_ready_age_seconds{queue="stuck", group="g"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="stuck", group="g"}'
        values: '1x70'
      - series: 'oms_group_acknowledged_messages_total{queue="stuck", group="g"}'
        values: '5x70'
      - series: 'oms_group_oldest_ready_age_seconds{queue="gone", group="g"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="gone", group="g"}'
        values: '0x70'
      - series: 'oms_group_oldest_ready_age_seconds{queue="slow", group="g"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="slow", group="g"}'
        values: '1x70'
      - series: 'oms_group_acknowledged_messages_total{queue="slow", group="g"}'
        values: '0+5x70'
      - series: 'oms_group_oldest_ready_age_seconds{queue="assigned", group="g"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="assigned", group="g"}'
        values: '0x70'
      - series: 'oms_group_acknowledged_messages_total{queue="assigned", group="g"}'
        values: '0+5x70'
      - series: 'oms_group_oldest_ready_age_seconds{queue="jobs", group="(none)"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="jobs", group="(none)"}'
        values: '0x70'
      - series: 'oms_group_jobs{queue="jobs", group="(none)", state="waiting"}'
        values: '500x70'
      - series: 'oms_group_oldest_ready_age_seconds{queue="misspelt", group="(none)"}'
        values: '0+60x70'
      - series: 'oms_group_consumers{queue="misspelt", group="(none)"}'
        values: '0x70'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="OmsConsumerStuck", queue="stuck"}', value: 1}
          - {labels: '{alertname="OmsNoConsumer", queue="gone"}', value: 1}
          - {labels: '{alertname="OmsNoConsumer", queue="jobs"}', value: 1}
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="OmsConsumerStuck", queue="stuck"}', value: 1}
          - {labels: '{alertname="OmsNoConsumer", queue="gone"}', value: 1}
          - {labels: '{alertname="OmsNoConsumer", queue="jobs"}', value: 1}
          - {labels: '{alertname="OmsConsumersTooSlow", queue="slow"}', value: 1}
          - {labels: '{alertname="OmsConsumersTooSlow", queue="assigned"}', value: 1}
          - {labels: '{alertname="OmsQueueNeverRead", queue="misspelt"}', value: 1}

  - name: a backlog grows behind a pause, and without one
    interval: 1m
    input_series:
      - series: 'oms_group_lag_messages{queue="paused", group="g"}'
        values: '0+500x70'
      - series: 'oms_group_paused{queue="paused", group="g"}'
        values: '1x70'
      - series: 'oms_group_lag_messages{queue="growing", group="g"}'
        values: '0+500x70'
      - series: 'oms_group_paused{queue="growing", group="g"}'
        values: '0x70'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="OmsBacklogGrowing", queue="growing"}', value: 1}
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="OmsBacklogGrowing", queue="growing"}', value: 1}
          - {labels: '{alertname="OmsGroupLeftPaused", queue="paused"}', value: 1}

  - name: failures and drops
    interval: 1m
    input_series:
      - series: 'oms_group_dead_letters_total{queue="dead", group="g"}'
        values: '0x20 1x30'
      - series: 'oms_group_received_messages_total{queue="failing", group="g"}'
        values: '0+10x50'
      - series: 'oms_group_redelivered_messages_total{queue="failing", group="g"}'
        values: '0+9x20 180x29'
      - series: 'oms_group_received_messages_total{queue="rare", group="g"}'
        values: '0+1x50'
      - series: 'oms_group_redelivered_messages_total{queue="rare", group="g"}'
        values: '0+1x50'
      - series: 'oms_queue_dropped_messages_total{queue="trimmed", reason="retention"}'
        values: '0x20 268x30'
      - series: 'oms_job_attempts_total{queue="tasks", task="t", outcome="failed"}'
        values: '0x20 1x30'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="OmsDeadLetters", queue="dead"}', value: 1}
          - {labels: '{alertname="OmsManyRetries", queue="failing"}', value: 1}
          - {labels: '{alertname="OmsWorkDropped", queue="trimmed"}', value: 1}
          - {labels: '{alertname="OmsJobsFailed", queue="tasks"}', value: 1}
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: jobs that wait for their limit do not start late
    interval: 1m
    input_series:
      - series: 'oms_job_wait_seconds_bucket{queue="late", task="t", le="300.0"}'
        values: '0x30'
      - series: 'oms_job_wait_seconds_bucket{queue="late", task="t", le="900.0"}'
        values: '0+5x30'
      - series: 'oms_job_wait_seconds_bucket{queue="late", task="t", le="+Inf"}'
        values: '0+5x30'
      - series: 'oms_job_wait_seconds_bucket{queue="limited", task="t", le="300.0"}'
        values: '0x30'
      - series: 'oms_job_wait_seconds_bucket{queue="limited", task="t", le="900.0"}'
        values: '0+5x30'
      - series: 'oms_job_wait_seconds_bucket{queue="limited", task="t", le="+Inf"}'
        values: '0+5x30'
      - series: 'oms_group_oldest_ready_age_seconds{queue="limited", group="g"}'
        values: '0x30'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OmsJobsStartLate", queue="late"}', value: 1}

  - name: limits of queues
    interval: 1m
    input_series:
      - series: 'oms_queue_backlog_messages{queue="count"}'
        values: '90x10'
      - series: 'oms_queue_max_backlog_messages{queue="count"}'
        values: '100x10'
      - series: 'oms_queue_backlog_bytes{queue="size"}'
        values: '900x10'
      - series: 'oms_queue_max_backlog_bytes{queue="size"}'
        values: '1000x10'
      - series: 'oms_queue_backlog_messages{queue="roomy"}'
        values: '50x10'
      - series: 'oms_queue_max_backlog_messages{queue="roomy"}'
        values: '100x10'
      - series: 'oms_queue_backlog_messages{queue="unlimited"}'
        values: '1000000x10'
      - series: 'oms_queue_refused_messages_total{queue="full"}'
        values: '0+3x10'
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="OmsQueueNearlyFull", queue="count"}', value: 1}
          - {labels: '{alertname="OmsQueueNearlyFull", queue="size"}', value: 1}
          - {labels: '{alertname="OmsQueueFull", queue="full"}', value: 1}

  - name: limits of namespaces
    interval: 1m
    input_series:
      - series: 'oms_namespace_backlog_bytes{oms_namespace="hr"}'
        values: '900x10'
      - series: 'oms_namespace_max_backlog_bytes{oms_namespace="hr"}'
        values: '1000x10'
      - series: 'oms_namespace_backlog_messages{oms_namespace="shop"}'
        values: '5x10'
      - series: 'oms_namespace_max_backlog_messages{oms_namespace="shop"}'
        values: '100x10'
      - series: 'oms_namespace_refused_messages_total{oms_namespace="hr"}'
        values: '0+3x10'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="OmsNamespaceNearlyFull"}', value: 1}
          - {labels: '{alertname="OmsNamespaceFull"}', value: 1}

  - name: a user at its quotas
    interval: 1m
    input_series:
      - series: 'oms_quota_refusals_total{quota="rate"}'
        values: '0+3x10'
      - series: 'oms_quota_refusals_total{quota="stored_bytes"}'
        values: '0+3x10'
      - series: 'oms_quota_refusals_total{quota="connections"}'
        values: '7x10'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="OmsQuotaRefuses"}', value: 1}

  - name: a healthy server
    interval: 1m
    input_series:
      - series: 'up{job="oms"}'
        values: '1x30'
      - series: 'up{job="other"}'
        values: '0x30'
      - series: 'oms_ready'
        values: '1x30'
      - series: 'oms_background_failures_total{task="t"}'
        values: '1x30'
      - series: 'oms_store_headroom_bytes'
        values: '100000000x30'
      - series: 'oms_store_disk_free_bytes'
        values: '5000000000x30'
      - series: 'oms_maintenance_stuck'
        values: '0x30'
      - series: 'oms_certificate_expiry_timestamp_seconds'
        values: '9000000x30'
      - series: 'oms_proofs_failed'
        values: '0x30'
      - series: 'oms_callbacks{state="failing"}'
        values: '0x30'
      - series: 'oms_window_state{window="w", state="stalled"}'
        values: '0x30'
      - series: 'oms_window_watermark_seconds{window="w"}'
        values: '0+60x30'
      - series: 'oms_kafka_transaction_age_seconds'
        values: '1x30'
      - series: 'oms_kafka_fetch_session_partitions'
        values: '100x30'
      - series: 'oms_connections{protocol="kafka"}'
        values: '100x30'
      - series: 'oms_sync_seconds_bucket{le="0.05"}'
        values: '0+9x30'
      - series: 'oms_sync_seconds_bucket{le="1.0"}'
        values: '0+9x30'
      - series: 'oms_sync_seconds_bucket{le="+Inf"}'
        values: '0+9x30'
      - series: 'oms_send_seconds_bucket{le="0.1"}'
        values: '0+9x30'
      - series: 'oms_send_seconds_bucket{le="1.0"}'
        values: '0+9x30'
      - series: 'oms_send_seconds_bucket{le="+Inf"}'
        values: '0+9x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a server in trouble
    interval: 1m
    input_series:
      - series: 'up{job="oms"}'
        values: '0x30'
      - series: 'up{job="other"}'
        values: '0x30'
      - series: 'oms_ready'
        values: '0x30'
      - series: 'oms_background_failures_total{task="t"}'
        values: '_x15 1x15'
      - series: 'oms_store_headroom_bytes'
        values: '100000000x30'
      - series: 'oms_store_disk_free_bytes'
        values: '500000000x30'
      - series: 'oms_maintenance_stuck'
        values: '1x30'
      - series: 'oms_certificate_expiry_timestamp_seconds'
        values: '90000x30'
      - series: 'oms_proofs_failed'
        values: '1x30'
      - series: 'oms_callbacks{state="failing"}'
        values: '1x30'
      - series: 'oms_window_state{window="w", state="stalled"}'
        values: '1x30'
      - series: 'oms_window_watermark_seconds{window="w"}'
        values: '0x30'
      - series: 'oms_kafka_transaction_age_seconds'
        values: '0+60x30'
      - series: 'oms_kafka_fetch_session_partitions'
        values: '95000x30'
      - series: 'oms_connections{protocol="kafka"}'
        values: '9500x30'
      - series: 'oms_sync_seconds_bucket{le="0.05"}'
        values: '0x30'
      - series: 'oms_sync_seconds_bucket{le="1.0"}'
        values: '0+9x30'
      - series: 'oms_sync_seconds_bucket{le="+Inf"}'
        values: '0+9x30'
      - series: 'oms_send_seconds_bucket{le="0.1"}'
        values: '0x30'
      - series: 'oms_send_seconds_bucket{le="1.0"}'
        values: '0+9x30'
      - series: 'oms_send_seconds_bucket{le="+Inf"}'
        values: '0+9x30'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="OmsDown"}', value: 1}
          - {labels: '{alertname="OmsNotReady"}', value: 1}
          - {labels: '{alertname="OmsBackgroundTaskFailed"}', value: 1}
          - {labels: '{alertname="OmsDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="OmsMaintenanceStuck"}', value: 1}
          - {labels: '{alertname="OmsCertificateExpires"}', value: 1}
          - {labels: '{alertname="OmsProofsFailed"}', value: 1}
          - {labels: '{alertname="OmsCallbackFailing"}', value: 1}
          - {labels: '{alertname="OmsWindowJobStalled"}', value: 1}
          - {labels: '{alertname="OmsWindowResultsOverdue"}', value: 1}
          - {labels: '{alertname="OmsKafkaTransactionOpen"}', value: 1}
          - {labels: '{alertname="OmsKafkaFetchSessionsNearlyFull"}', value: 1}
          - {labels: '{alertname="OmsManyConnections"}', value: 1}
          - {labels: '{alertname="OmsSlowDisk"}', value: 1}
          - {labels: '{alertname="OmsSlowSends"}', value: 1}

  - name: abandoned groups pile up
    interval: 1m
    input_series:
      - series: 'oms_groups'
        values: '0+10x90'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="OmsGroupsPileUp"}', value: 1}

  - name: the newest backup of any node counts
    interval: 1m
    input_series:
      - series: 'oms_last_backup_timestamp_seconds{job="fresh", instance="a"}'
        values: '-200000x10'
      - series: 'oms_last_backup_timestamp_seconds{job="fresh", instance="b"}'
        values: '0x10'
      - series: 'oms_last_backup_timestamp_seconds{job="old", instance="c"}'
        values: '-200000x10'
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="OmsBackupOverdue", job="old"}', value: 1}

  - name: a healthy cluster
    interval: 1m
    input_series:
      - series: 'oms_cluster_is_leader{instance="b"}'
        values: '0x20'
      - series: 'oms_cluster_is_leader{instance="a"}'
        values: '1x20'
      - series: 'oms_cluster_uncommitted_seconds'
        values: '0x20'
      - series: 'oms_cluster_has_leader'
        values: '1x20'
      - series: 'oms_cluster_member_reachable'
        values: '1x20'
      - series: 'oms_cluster_recovering'
        values: '0x20'
      - series: 'oms_cluster_damaged'
        values: '0x20'
      - series: 'oms_cluster_voters'
        values: '3x20'
      - series: 'oms_cluster_member_lag_seconds'
        values: '0x20'
      - series: 'oms_cluster_link_up'
        values: '1x20'
      - series: 'oms_cluster_clock_skew_seconds'
        values: '0x20'
      - series: 'oms_cluster_users_equal'
        values: '1x20'
      - series: 'oms_cluster_leader_changes_total'
        values: '1x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []

  - name: a cluster in trouble
    interval: 1m
    input_series:
      - series: 'oms_cluster_is_leader{instance="b"}'
        values: '0x20'
      - series: 'oms_cluster_is_leader{instance="a"}'
        values: '0x20'
      - series: 'oms_cluster_uncommitted_seconds'
        values: '9x20'
      - series: 'oms_cluster_has_leader'
        values: '0x20'
      - series: 'oms_cluster_member_reachable'
        values: '0x20'
      - series: 'oms_cluster_recovering'
        values: '1x20'
      - series: 'oms_cluster_damaged'
        values: '1x20'
      - series: 'oms_cluster_voters'
        values: '2x20'
      - series: 'oms_cluster_member_lag_seconds'
        values: '9x20'
      - series: 'oms_cluster_link_up'
        values: '0x20'
      - series: 'oms_cluster_clock_skew_seconds'
        values: '-3x20'
      - series: 'oms_cluster_users_equal'
        values: '0x20'
      - series: 'oms_cluster_leader_changes_total'
        values: '0+1x20'
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="OmsNobodyServes"}', value: 1}
          - {labels: '{alertname="OmsCommitsWait"}', value: 1}
          - {labels: '{alertname="OmsNodeCutOff"}', value: 1}
          - {labels: '{alertname="OmsNodeDown"}', value: 1}
          - {labels: '{alertname="OmsNodeRecovering"}', value: 1}
          - {labels: '{alertname="OmsLogDamaged"}', value: 1}
          - {labels: '{alertname="OmsTooFewVoters"}', value: 1}
          - {labels: '{alertname="OmsFollowerBehind"}', value: 1}
          - {labels: '{alertname="OmsLinkDown"}', value: 1}
          - {labels: '{alertname="OmsClockSkew"}', value: 1}
          - {labels: '{alertname="OmsUsersDiffer"}', value: 1}
          - {labels: '{alertname="OmsFrequentElections"}', value: 1}
