# `promtool test rules` of the alert rules: one fault at a time on three nodes, each with the alerts that fire.
rule_files: [../../../../raftlog/server/http/monitoring/alerts.yml]
evaluation_interval: 15s

tests:
  - name: a killed follower
    interval: 15s
    input_series: 
      - {series: 'up{job="raftlog", instance="n1"}', values: '1x20'}
      - {series: 'up{job="raftlog", instance="n2"}', values: '1x20'}
      - {series: 'up{job="raftlog", instance="n3"}', values: '0x20'}
      - {series: 'raftlog_leader{job="raftlog", instance="n1", group="0"}', values: '1x20'}
      - {series: 'raftlog_leader{job="raftlog", instance="n2", group="0"}', values: '0x20'}
      - {series: 'raftlog_quorum_connected{job="raftlog", instance="n1", group="0"}', values: '1x20'}
      - {series: 'raftlog_quorum_connected{job="raftlog", instance="n2", group="0"}', values: '1x20'}
    alert_rule_test: 
      - {eval_time: 30s, alertname: RaftlogNodeDown, exp_alerts: []}
      - eval_time: 2m
        alertname: RaftlogNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: raftlog, instance: n3}
            exp_annotations:
              summary: n3 of raftlog does not respond.
              description: Restart the node, or replace it.
      - {eval_time: 2m, alertname: RaftlogNoLeader, exp_alerts: []}
      - {eval_time: 2m, alertname: RaftlogNodeCutOff, exp_alerts: []}

  - name: all nodes killed
    interval: 15s
    input_series:
      - {series: 'up{job="raftlog", instance="n1"}', values: '0x20'}
      - {series: 'up{job="raftlog", instance="n2"}', values: '0x20'}
      - {series: 'up{job="others", instance="n2"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 1m
        alertname: RaftlogNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: raftlog}
            exp_annotations:
              summary: "raftlog has no leader and accepts no commands."
              description: "Bring back a majority of its 2 nodes: `raftlog status` names those that are missing. If they are gone for good, see `raftlog docs lost-quorum`."

  - name: targets vanish, of a whole cluster, of a member, and of a node that was removed
    interval: 1m
    input_series:
      - {series: 'up{job="all", app="raftlog", instance="n1"}', values: '1x2 stale'}
      - {series: 'up{job="raftlog", instance="n1"}', values: '1x80'}
      - {series: 'up{job="raftlog", instance="n2"}', values: '1x2 stale'}
      - {series: 'raftlog_leader{job="raftlog", instance="n1"}', values: '1x80'}
      - {series: 'raftlog_missing_replicas{job="raftlog", instance="n1"}', values: '0x2 1x77'}
      - {series: 'up{job="raftlog-shrunk", instance="n1"}', values: '1x80'}
      - {series: 'up{job="raftlog-shrunk", instance="n2"}', values: '1x2 stale'}
      - {series: 'raftlog_leader{job="raftlog-shrunk", instance="n1"}', values: '1x80'}
      - {series: 'raftlog_missing_replicas{job="raftlog-shrunk", instance="n1"}', values: '0x80'}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RaftlogClusterGone", job="all"}', value: 1}
          - {labels: '{alertname="RaftlogNodeDown", job="raftlog", instance="n2"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing", job="raftlog"})
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="RaftlogReplicasMissing"}', value: 1}

  - name: there has never been a target
    interval: 1m
    input_series:
      - {series: 'up{job="others", instance="n1"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: RaftlogClusterGone
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus finds no node of any raftlog cluster.
              description: Check whether the pods are pending or deleted, and whether the scrape job still selects them. If you have retired the cluster, silence this alert for a day.

  - name: a node is cut off
    interval: 15s
    input_series:
      - {series: 'up{job="raftlog", instance="n1"}', values: '1x20'}
      - {series: 'up{job="raftlog", instance="n2"}', values: '0x20'}
      - {series: 'up{job="raftlog", instance="n3"}', values: '1x20'}
      - {series: 'raftlog_quorum_connected{job="raftlog", instance="n1", group="0"}', values: '1x20'}
      - {series: 'raftlog_quorum_connected{job="raftlog", instance="n3", group="0"}', values: '0x20'}
      - {series: 'up{job="raftlog-b", instance="n4"}', values: '1x20'}
      - {series: 'up{job="raftlog-b", instance="n5"}', values: '0x20'}
      - {series: 'up{job="raftlog-b", instance="n6"}', values: '0x20'}
      - {series: 'raftlog_quorum_connected{job="raftlog-b", instance="n4", group="0"}', values: '0x20'}
      - {series: 'raftlog_member_connected{job="raftlog", instance="n1", group="0", member="n3"}', values: '0x60'}
      - {series: 'raftlog_follower_lag_entries{job="raftlog", instance="n1", group="0", member="n3"}', values: '5000x60'}
    alert_rule_test:
      - eval_time: 2m
        alertname: RaftlogNodeCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: raftlog, instance: n3, group: "0"}
            exp_annotations:
              summary: n3 of raftlog is running but cannot reach a majority.
              description: Check the network and the firewalls between this node and the others.
      - {eval_time: 14m, alertname: RaftlogFollowerLags, exp_alerts: []}

  - name: a wrong clock, and log time that was behind for a minute
    interval: 15s
    input_series:
      - {series: 'raftlog_log_time_offset_seconds{job="raftlog", instance="n1", group="0", member="n1"}', values: '-60x4 0x60'}
      - {series: 'raftlog_log_time_offset_seconds{job="raftlog", instance="n1", group="0", member="n2"}', values: '-90x64'}
      - {series: 'raftlog_log_time_offset_seconds{job="raftlog", instance="n3", group="1", member="n2"}', values: '-90x64'}
    alert_rule_test:
      - eval_time: 11m
        alertname: RaftlogClockDiffers
        exp_alerts:
          - exp_labels: {severity: warning, job: raftlog, member: n2}
            exp_annotations:
              summary: Log time of raftlog and the clock of n2 differ by 1m 30s.
              description: "`raftlog status` shows which clock is wrong; see `raftlog docs troubleshooting#clocks`."

  - name: a full disk, and one that fills up
    interval: 15s
    input_series:
      - {series: 'raftlog_problem{job="raftlog", instance="n1", problem="disk_full"}', values: '1x40'}
      - {series: 'raftlog_problem{job="raftlog", instance="n1", problem="snapshots_fail"}', values: '1x40'}
      - {series: 'raftlog_problem{job="raftlog", instance="n2", problem="disk_full"}', values: '0x40'}
      - {series: 'raftlog_disk_free_bytes{job="raftlog", instance="n1"}', values: '0x40'}
      - {series: 'raftlog_disk_size_bytes{job="raftlog", instance="n1"}', values: '1024x40'}
      - {series: 'raftlog_disk_free_bytes{job="raftlog", instance="n2"}', values: '64x40'}
      - {series: 'raftlog_disk_size_bytes{job="raftlog", instance="n2"}', values: '1024x40'}
    alert_rule_test:
      - eval_time: 1m
        alertname: RaftlogDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: raftlog, instance: n1, problem: disk_full}
            exp_annotations:
              summary: "The disk of n1 of raftlog is full and accepts no commands."
              description: Free some space; the node recovers automatically.
      - eval_time: 8m
        alertname: RaftlogDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: raftlog, instance: n2}
            exp_annotations:
              summary: The disk of n2 of raftlog has 64B left.
              description: Free some space, or reduce the log retention; see `raftlog docs troubleshooting#snapshots`.
      - {eval_time: 8m, alertname: RaftlogNodeImpaired, exp_alerts: []}

  - name: a slow follower, slow commits, many leaders, refused calls, an old certificate and a late archive
    interval: 15s
    input_series:
      - {series: 'raftlog_follower_lag_entries{job="raftlog", instance="n1", group="0", member="n2"}', values: '5000x80'}
      - {series: 'raftlog_member_connected{job="raftlog", instance="n1", group="0", member="n2"}', values: '1x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="1.0"}', values: '0x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="2.0"}', values: '0+9x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="+Inf"}', values: '0+9x80'}
      - {series: 'raftlog_leader_changes_total{job="raftlog", instance="n1", group="0"}', values: '0+1x80'}
      - {series: 'raftlog_refused_calls_total{job="raftlog", instance="n1", call="command", reason="busy"}', values: '0+15x80'}
      - {series: 'raftlog_certificate_expiry_timestamp_seconds{job="raftlog", instance="n1"}', values: '90000x80'}
      - {series: 'raftlog_internal_errors_total{job="raftlog", instance="n1", entrance="http"}', values: '0x40 1x40'}
      - {series: 'raftlog_archive_lag_seconds{job="raftlog", instance="n1", archive="1", place="/a"}', values: '0+15x80'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftlogFollowerLags"}', value: 1}
          - {labels: '{alertname="RaftlogCommitsSlow"}', value: 1}
          - {labels: '{alertname="RaftlogLeaderChanges"}', value: 1}
          - {labels: '{alertname="RaftlogBusy"}', value: 1}
          - {labels: '{alertname="RaftlogInternalErrors"}', value: 1}
          - {labels: '{alertname="RaftlogCertificateEnds"}', value: 1}
          - {labels: '{alertname="RaftlogArchiveLags"}', value: 1}

  - name: of three machines, one is missing on a node and has no leader, and one is slow beside a busy one
    interval: 15s
    input_series:
      - {series: 'up{job="raftlog", instance="n1"}', values: '1x80'}
      - {series: 'raftlog_machine_info{job="raftlog", instance="n1", group="0", name="kv"}', values: '1x80'}
      - {series: 'raftlog_machine_info{job="raftlog", instance="n1", group="1", name="sql"}', values: '1x80'}
      - {series: 'raftlog_machine_info{job="raftlog", instance="n1", group="2", name="shop"}', values: '1x80'}
      - {series: 'raftlog_leader{job="raftlog", instance="n1", group="0"}', values: '1x80'}
      - {series: 'raftlog_leader{job="raftlog", instance="n1", group="1"}', values: '1x80'}
      - {series: 'raftlog_problem{job="raftlog", instance="n1", problem="machine_missing"}', values: '1x80'}
      - {series: 'raftlog_follower_lag_entries{job="raftlog", instance="n1", group="0", member="n2"}', values: '5000x80'}
      - {series: 'raftlog_follower_lag_entries{job="raftlog", instance="n1", group="1", member="n2"}', values: '2000x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="1.0"}', values: '0+9000x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="2.0"}', values: '0+9000x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="0", le="+Inf"}', values: '0+9000x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="1", le="1.0"}', values: '0x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="1", le="2.0"}', values: '0+9x80'}
      - {series: 'raftlog_commit_duration_seconds_bucket{job="raftlog", instance="n1", group="1", le="+Inf"}', values: '0+9x80'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RaftlogMachineNoLeader", name="shop"}', value: 1}
          - {labels: '{alertname="RaftlogMachineMissing"}', value: 1}
          - {labels: '{alertname="RaftlogFollowerLags"}', value: 1}
          - {labels: '{alertname="RaftlogCommitsSlow"}', value: 1}

  - name: a store and a node's memory fill up
    interval: 15s
    input_series:
      - {series: 'raftlog_problem{job="raftlog", instance="n1", problem="quota_nearly_full"}', values: '1x40'}
      - {series: 'raftlog_problem{job="raftlog", instance="n2", problem="quota_nearly_full"}', values: '1x40'}
      - {series: 'raftlog_problem{job="raftlog", instance="n2", problem="memory_low"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RaftlogQuotaNearlyFull"}', value: 1}
          - {labels: '{alertname="RaftlogMemoryLow"}', value: 1}

  - name: a node cannot compare the states of two groups
    interval: 15s
    input_series:
      - {series: 'raftlog_problem{job="raftlog", instance="n1", problem="check_skipped"}', values: '1x40'}
      - {series: 'raftlog_check_skipped{job="raftlog", instance="n1", check="state_comparison", group="0"}', values: '1x40'}
      - {series: 'raftlog_check_skipped{job="raftlog", instance="n1", check="state_comparison", group="1"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RaftlogCheckSkipped"}', value: 1}

  - name: no machine has a leader
    interval: 15s
    input_series:
      - {series: 'up{job="raftlog", instance="n1"}', values: '1x20'}
      - {series: 'raftlog_machine_info{job="raftlog", instance="n1", group="0", name="kv"}', values: '1x20'}
      - {series: 'raftlog_machine_info{job="raftlog", instance="n1", group="1", name="sql"}', values: '1x20'}
      - {series: 'raftlog_leader{job="raftlog", instance="n1", group="0"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftlogNoLeader"}', value: 1}

  - name: an archive lags, and another only in the eyes of a node that is cut off
    interval: 15s
    input_series:
      - {series: 'raftlog_archive_lag_seconds{job="raftlog", instance="n1", archive="1", place="/a"}', values: '1+15x20'}
      - {series: 'raftlog_archive_lag_seconds{job="raftlog", instance="n1", archive="2", place="/b"}', values: '1+15x20'}
      - {series: 'raftlog_archive_lag_seconds{job="raftlog", instance="n2", archive="2", place="/b"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (place) (ALERTS{alertstate="firing", alertname="RaftlogArchiveLags"})
        eval_time: 3m
        exp_samples:
          - {labels: '{place="/a"}', value: 1}

  - name: an archive is up to date but unconfirmed, and another has a gap
    interval: 15s
    input_series:
      - {series: 'raftlog_archive_unconfirmed_seconds{job="raftlog", instance="n1", archive="1", place="/a"}', values: '1800+15x20'}
      - {series: 'raftlog_archive_unconfirmed_seconds{job="raftlog", instance="n1", archive="2", place="/b"}', values: '30x20'}
      - {series: 'raftlog_archive_gaps{job="raftlog", instance="n1", archive="1", place="/a"}', values: '0x20'}
      - {series: 'raftlog_archive_gaps{job="raftlog", instance="n1", archive="2", place="/b"}', values: '1x20'}
    promql_expr_test:
      - expr: count by (alertname, place) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RaftlogArchiveUnconfirmed", place="/a"}', value: 1}
          - {labels: '{alertname="RaftlogArchiveHasGaps", place="/b"}', value: 1}

  - name: a placed group stays short of replicas
    interval: 1m
    input_series:
      - {series: 'raftlog_placement_short_groups{job="raftlog", instance="n1"}', values: '2x20'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RaftlogShortOfReplicas"}', value: 1}

  - name: one record group lacks instructions, a second lacks a leader, and a third is only busy
    interval: 1m
    input_series:
      - {series: 'raftlog_record_group_undelivered_seconds{job="raftlog", instance="n1", name="topics.1"}', values: '0+60x3'}
      - {series: 'raftlog_record_group_leaderless_seconds{job="raftlog", instance="n1", name="topics.2"}', values: '0+60x3'}
      - {series: 'raftlog_record_group_undelivered_seconds{job="raftlog", instance="n1", name="topics.3"}', values: '2x3'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RaftlogRecordGroupStalled"}', value: 2}

  - name: a split fails again and again
    interval: 1m
    input_series:
      - {series: 'raftlog_split_stalled{job="raftlog", instance="n1", name="carts"}', values: '1x7 0 1x12'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RaftlogSplitStalled"}', value: 1}

  - name: a replica never catches up in one cluster, and a node is down in another
    interval: 1m
    input_series:
      - {series: 'raftlog_missing_replicas{job="raftlog-a", instance="n1"}', values: '1x20'}
      - {series: 'raftlog_missing_replicas{job="raftlog-b", instance="n1"}', values: '1x20'}
      - {series: 'up{job="raftlog-b", instance="n2"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RaftlogReplicasMissing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{job="raftlog-a"}', value: 1}

  - name: a handler lags only if it does at every replica
    interval: 1m
    input_series:
      - {series: 'raftlog_handler_lag_seconds{job="raftlog", instance="n1", group="0", handler="mail"}', values: '0+60x20'}
      - {series: 'raftlog_handler_lag_seconds{job="raftlog", instance="n1", group="0", handler="sms"}', values: '0+60x20'}
      - {series: 'raftlog_handler_lag_seconds{job="raftlog", instance="n2", group="0", handler="sms"}', values: '0x20'}
    promql_expr_test:
      - expr: count by (handler) (ALERTS{alertstate="firing", alertname="RaftlogHandlerLags"})
        eval_time: 10m
        exp_samples:
          - {labels: '{handler="mail"}', value: 1}

  - name: new counters raise an alert only where they have counted something
    interval: 1m
    input_series:
      - {series: 'raftlog_state_differences_total{job="raftlog", instance="n1", group="0", part="answers"}', values: '0x20'}
      - {series: 'raftlog_state_differences_total{job="raftlog", instance="n2", group="0", part="rows"}', values: '1x20'}
      - {series: 'raftlog_rejected_subscribers_total{job="raftlog", instance="n1"}', values: '0x20'}
      - {series: 'raftlog_rejected_subscribers_total{job="raftlog", instance="n3"}', values: '0+1x20'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftlogStatesDiffered", instance="n2"}', value: 1}
          - {labels: '{alertname="RaftlogSubscribersRejected", instance="n3"}', value: 1}

  - name: a deployment raises an alert only if it is rejected or lasts long
    interval: 1m
    input_series:
      - {series: 'raftlog_problem{job="quick", instance="n1", problem="code_not_in_force"}', values: '1x10 0x30'}
      - {series: 'raftlog_problem{job="slow", instance="n1", problem="code_not_in_force"}', values: '1x20 0x20'}
      - {series: 'raftlog_problem{job="slow", instance="n3", problem="code_not_in_force"}', values: '0x20 1x20'}
      - {series: 'raftlog_problem{job="bad", instance="n1", problem="code_not_in_force"}', values: '1x40'}
      - {series: 'raftlog_problem{job="bad", instance="n1", problem="code_rejected"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="RaftlogCodeRejected", job="bad"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="RaftlogCodeRejected", job="bad"}', value: 1}
          - {labels: '{alertname="RaftlogDeploymentPending", job="slow"}', value: 1}
