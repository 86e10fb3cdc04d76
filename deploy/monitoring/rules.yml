# Alerts for OpenMessaging. A rule whose metrics are absent stays silent, so the whole file suits any installation.
# The rules assume one Prometheus job for each server or cluster. After a change, run: promtool test rules rules-test.yml
groups:
  - name: oms-work
    rules:
      - alert: OmsConsumerStuck
        expr: |
          oms_group_oldest_ready_age_seconds > 5 * 60
          and oms_group_consumers > 0
          unless increase(oms_group_acknowledged_messages_total[5m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Work waits for the group {{ $labels.group }} of {{ $labels.queue }}, whose consumers finish nothing"
          description: "Look at what they are running. If all are busy with long jobs, add workers."

      # Kafka's consumers that assign their partitions are not counted, but they acknowledge. The last line is the next
      # rule's.
      - alert: OmsNoConsumer
        expr: |
          oms_group_oldest_ready_age_seconds > 5 * 60
          and oms_group_consumers == 0
          unless increase(oms_group_acknowledged_messages_total[5m]) > 0
          unless (oms_group_consumers{group="(none)"} unless ignoring (state) oms_group_jobs)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Work waits for the group {{ $labels.group }} of {{ $labels.queue }}, which has no worker or consumer"
          description: "Start one, or delete the group if it is no longer used."

      - alert: OmsQueueNeverRead
        expr: |
          oms_group_oldest_ready_age_seconds{group="(none)"} > 60 * 60
          unless ignoring (state) oms_group_jobs
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has kept messages for an hour, and has no group"
          description: "Check the name that its senders use. If it is read without a group, give it the retention `keep`."

      - alert: OmsConsumersTooSlow
        expr: |
          oms_group_oldest_ready_age_seconds > 5 * 60
          and increase(oms_group_acknowledged_messages_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Work waits for over five minutes for the group {{ $labels.group }} of {{ $labels.queue }}, although its consumers make progress"
          description: "Add workers or consumers."

      - alert: OmsBacklogGrowing
        expr: |
          deriv(oms_group_lag_messages[10m]) > 0
          and oms_group_lag_messages > 1000
          unless oms_group_paused == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of the group {{ $labels.group }} of {{ $labels.queue }} has grown for half an hour"
          description: "Check whether the consumers, a rate limit or the limit of a task holds it back."

      - alert: OmsGroupLeftPaused
        expr: oms_group_paused == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The group {{ $labels.group }} of {{ $labels.queue }} has been paused for an hour"
          description: "Resume it with `oms group resume`."

      - alert: OmsDeadLetters
        expr: increase(oms_group_dead_letters_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages of the group {{ $labels.group }} of {{ $labels.queue }} have failed for good"
          description: "See why with `oms dead-letter list`."

      - alert: OmsManyRetries
        expr: |
          increase(oms_group_redelivered_messages_total[10m])
          / increase(oms_group_received_messages_total[10m]) > 0.5
          and increase(oms_group_redelivered_messages_total[10m]) > 20
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Most deliveries to the group {{ $labels.group }} of {{ $labels.queue }} are retries"
          description: "Look for the error in its consumers' logs."

      - alert: OmsWorkDropped
        expr: |
          increase(oms_queue_dropped_messages_total{reason=~"expired|retention|purged|skipped|group_deleted"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.queue }} has dropped work that nobody had handled ({{ $labels.reason }})"
          description: "The server's log says which. To refuse new work instead of dropping old work, set max_backlog."

  - name: oms-limits
    rules:
      - alert: OmsQueueFull
        expr: increase(oms_queue_refused_messages_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} is full, and refuses messages"
          description: "Make its consumers catch up, or raise its max_backlog or max_backlog_bytes."

      - alert: OmsQueueNearlyFull
        expr: |
          oms_queue_backlog_messages > 0.8 * oms_queue_max_backlog_messages
          or oms_queue_backlog_bytes > 0.8 * oms_queue_max_backlog_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} uses over 80 % of a limit on its backlog"
          description: "Make its consumers catch up, or raise the limit."

      - alert: OmsNamespaceFull
        expr: increase(oms_namespace_refused_messages_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The namespace {{ $labels.oms_namespace }} is full, and refuses messages"
          description: "Find its longest queue with `oms namespace describe`, or raise its limit."

      - alert: OmsQuotaRefuses
        expr: increase(oms_quota_refusals_total{quota!="rate"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A user of {{ $labels.instance }} is refused by the quota of {{ $labels.quota }}"
          description: "The user's error names the limit. Have its work consumed or its connections closed, or raise the quota."

      - alert: OmsNamespaceNearlyFull
        expr: |
          oms_namespace_backlog_messages > 0.8 * oms_namespace_max_backlog_messages
          or oms_namespace_backlog_bytes > 0.8 * oms_namespace_max_backlog_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The namespace {{ $labels.oms_namespace }} uses over 80 % of a limit on its backlog"
          description: "Find its longest queue with `oms queue list`, or raise its limit."

  - name: oms-workers
    rules:
      - alert: OmsJobsFailed
        expr: sum by (queue, task) (increase(oms_job_attempts_total{outcome="failed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.task }} have failed for good"
          description: "See why with `oms job list --state failed`."

      # A job's waiting time includes that for its limit. The second line rules that out where the system reports it.
      - alert: OmsJobsStartLate
        expr: |
          histogram_quantile(0.95, sum by (queue, task, le) (rate(oms_job_wait_seconds_bucket[10m]))) > 5 * 60
          unless on (queue) max by (queue) (max_over_time(oms_group_oldest_ready_age_seconds[10m])) < 1 * 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.task }} wait for over five minutes before they start"
          description: "Add workers."

  - name: oms-server
    rules:
      - alert: OmsDown
        expr: up{job=~"oms.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          description: "Prometheus's page of targets says why."

      - alert: OmsNotReady
        expr: oms_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "/readyz gives the reasons."

      # A task has no series before its first failure.
      - alert: OmsBackgroundTaskFailed
        expr: |
          increase(oms_background_failures_total[15m]) > 0
          or (oms_background_failures_total unless oms_background_failures_total offset 15m)
        labels: {severity: warning}
        annotations:
          summary: "The background task {{ $labels.task }} of {{ $labels.instance }} has failed"
          description: "Its log has the traceback."

      - alert: OmsDiskNearlyFull
        expr: oms_store_disk_free_bytes < oms_store_headroom_bytes + 1e9
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} will soon refuse sends"
          description: "oms_store_live_bytes shows what holds the space."

      - alert: OmsMaintenanceStuck
        expr: oms_maintenance_stuck == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not free disk space"
          description: "Its log and the dashboard's overview say why."

      - alert: OmsSlowDisk
        expr: histogram_quantile(0.99, rate(oms_sync_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncs to the disk of {{ $labels.instance }} take over 50 ms"
          description: "Check what else uses the disk."

      - alert: OmsSlowSends
        expr: histogram_quantile(0.99, rate(oms_send_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Sends to {{ $labels.instance }} take over 100 ms"
          description: "Compare oms_sync_seconds and oms_loop_lag_seconds."

      # A store that was never backed up has no series. In a cluster, each node knows the backups that it has served.
      - alert: OmsBackupOverdue
        expr: time() - max by (job) (oms_last_backup_timestamp_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} was last backed up more than a day ago"
          description: "Check the timer that runs `oms backup`."

      - alert: OmsCertificateExpires
        expr: oms_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.use }} of {{ $labels.instance }} expires within 14 days"
          description: "Replace its file. The server reads it again without a restart."

      - alert: OmsProofsFailed
        expr: oms_proofs_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot sign its log"
          description: "Its log says why."

      - alert: OmsCallbackFailing
        expr: oms_callbacks{state="failing"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A receiver of the callbacks of {{ $labels.instance }} fails"
          description: 'oms_callback_posts_total{result="failed"} says which.'

  - name: oms-windows
    rules:
      - alert: OmsWindowJobStalled
        expr: max by (window, state) (oms_window_state{state=~"stalled|failing"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The window job {{ $labels.window }} is {{ $labels.state }}"
          description: "The dashboard shows its problem."

      # Add a job's `grace` to the threshold.
      - alert: OmsWindowResultsOverdue
        expr: time() - max by (window) (oms_window_watermark_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The results of {{ $labels.window }} are over ten minutes behind"
          description: "Check its lag, and whether one of its queues is idle."

  - name: oms-kafka
    rules:
      - alert: OmsKafkaTransactionOpen
        expr: oms_kafka_transaction_age_seconds > 5 * 60
        labels: {severity: warning}
        annotations:
          summary: "An open transaction on {{ $labels.instance }} holds readers back"
          description: "Find its producer. Lag does not show the messages behind it."

      - alert: OmsGroupsPileUp
        expr: delta(oms_groups[1d]) > 100
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has gained over 100 groups in a day"
          description: "Let abandoned groups expire, with kafka.offsets_retention."

      - alert: OmsKafkaFetchSessionsNearlyFull
        expr: oms_kafka_fetch_session_partitions > 90000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The fetch sessions of {{ $labels.instance }} are nearly used up"
          description: "Beyond them, fetches cost more. Use fewer consumers or partitions."

      # The default of max_connections is 10,000.
      - alert: OmsManyConnections
        expr: oms_connections > 9000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has over 9,000 {{ $labels.protocol }} connections"
          description: "/v1/connections shows whose they are."

  - name: oms-cluster
    rules:
      - alert: OmsNobodyServes
        expr: max by (job) (oms_cluster_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} serves"
          description: "`oms cluster status` gives the next step."

      - alert: OmsCommitsWait
        expr: oms_cluster_uncommitted_seconds > 3
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The entries of {{ $labels.instance }} wait for a majority"
          description: "`oms cluster status` gives the next step."

      - alert: OmsNodeCutOff
        expr: oms_cluster_has_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "`oms cluster status` gives the next step."

      - alert: OmsNodeDown
        expr: oms_cluster_member_reachable == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.member }} does not answer its leader"
          description: "`oms cluster status` gives the next step."

      - alert: OmsNodeRecovering
        expr: oms_cluster_recovering == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} waits to be added or refilled"
          description: "`oms cluster status` gives the next step."

      - alert: OmsLogDamaged
        expr: max_over_time(oms_cluster_damaged[15m]) == 1
        labels: {severity: critical}
        annotations:
          summary: "The log of {{ $labels.instance }} is damaged"
          description: "`oms cluster status` gives the next step."

      - alert: OmsTooFewVoters
        expr: max by (job) (oms_cluster_voters) < 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has fewer than three voters"
          description: "`oms cluster status` gives the next step."

      - alert: OmsFollowerBehind
        expr: oms_cluster_member_lag_bytes > 16 * 2^20 or oms_cluster_member_lag_seconds > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.member }} is behind its leader"
          description: "`oms cluster status` gives the next step."

      - alert: OmsLinkDown
        expr: oms_cluster_link_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect to the node {{ $labels.member }}"
          description: "`oms cluster status` gives the next step."

      - alert: OmsClockSkew
        expr: abs(oms_cluster_clock_skew_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and the node {{ $labels.member }} differ"
          description: "`oms cluster status` gives the next step."

      - alert: OmsUsersDiffer
        expr: oms_cluster_users_equal == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and the node {{ $labels.member }} have different users"
          description: "`oms cluster status` gives the next step."

      - alert: OmsFrequentElections
        expr: increase(oms_cluster_leader_changes_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen more than three new leaders in 15 minutes"
          description: "`oms cluster status` gives the next step."
