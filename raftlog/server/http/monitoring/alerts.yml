# Prometheus alert rules for raftlog. See `raftlog docs metrics`.
#
# The rules expect one scrape job per cluster, with "raftlog" in its name or the label app="raftlog" on its targets.
# One fault fires one alert, because the rules suppress its consequences.
# Faults that together leave no quorum fire RaftlogNoLeader too.
groups:
  - name: raftlog
    rules:
      # -- the cluster

      - alert: RaftlogNoLeader
        expr: count by (job) (up{job=~".*raftlog.*"} or up{app="raftlog"}) unless count by (job) (raftlog_leader == 1)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has no leader and accepts no commands."
          description: "Bring back a majority of its {{ $value }} nodes: `raftlog status` names those that are missing. If they are gone for good, see `raftlog docs lost-quorum`."

      - alert: RaftlogClusterGone
        # Service discovery drops a pod without an address, so its series end instead of becoming 0. A job is
        # remembered for a day. After that, the alert stays only if Prometheus has no cluster at all.
        expr: >-
          (group by (job) (last_over_time(up{job=~".*raftlog.*"}[1d]) or last_over_time(up{app="raftlog"}[1d]))
          unless group by (job) (up{job=~".*raftlog.*"} or up{app="raftlog"}))
          or on () (absent(up{job=~".*raftlog.*"} or up{app="raftlog"}) and absent({__name__=~"raftlog_.+"}))
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus finds no node of {{ or $labels.job \"any raftlog cluster\" }}."
          description: "Check whether the pods are pending or deleted, and whether the scrape job still selects them. If you have retired the cluster, silence this alert for a day."

      - alert: RaftlogMachineNoLeader
        # If no state machine has a leader, RaftlogNoLeader fires instead.
        expr: >-
          max by (job, group, name) (raftlog_machine_info)
          unless on (job, group) raftlog_leader == 1
          and on (job) raftlog_leader == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The state machine {{ $labels.name }} of {{ $labels.job }} has no leader and accepts no commands."
          description: "`raftlog status` shows which nodes do not run this state machine, or which members it needs."

      - alert: RaftlogReplicasMissing
        # The most hopeful node counts, since a node that is cut off misses all others. Other alerts name most causes.
        expr: >-
          min by (job) (raftlog_missing_replicas) > 0
          unless on (job) ALERTS{alertname="RaftlogNodeDown"}
          unless on (job) raftlog_problem{problem=~"disk_full|disk_slow|disk_hangs|log_damaged|log_incomplete|machine_missing|copied_directory|not_applying|replay_differs|fenced|states_differ|outdated|code_rejected"} == 1
          unless on (job) raftlog_quorum_connected == 0
          unless on (job) raftlog_follower_lag_entries > 1000
          unless on (job) raftlog_placement_short_groups > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.job }} do not run, have not caught up or are out of reach."
          description: "`raftlog status` names them. Do not stop a node before `raftlog may-stop` allows it."

      - alert: RaftlogLeaderChanges
        expr: max by (job) (increase(raftlog_leader_changes_total[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} had {{ $value | printf \"%.0f\" }} leaders within 15 minutes."
          description: "Check the network between the nodes, their CPU load and their disk sync times."

      - alert: RaftlogCommitsSlow
        # By group: a busy state machine must not hide a slow one.
        expr: >-
          max by (job) (
          histogram_quantile(0.99, sum by (job, group, le) (rate(raftlog_commit_duration_seconds_bucket[5m]))) > 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The 99th percentile of commit latency in {{ $labels.job }} is {{ $value | humanizeDuration }}."
          description: "Compare the sync times of the nodes' disks, and the network between them."

      - alert: RaftlogBusy
        expr: sum by (job) (rate(raftlog_refused_calls_total{reason="busy"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is overloaded and rejects {{ $value | humanize }} calls per second."
          description: "Clients send more than the cluster can commit or apply. The dashboard shows which step is slow."

      # -- a node

      - alert: RaftlogNodeDown
        # A target that has vanished counts for an hour, unless the cluster does not miss it or has another target
        # in its place. RaftlogReplicasMissing takes over after that.
        expr: >-
          (up{job=~".*raftlog.*"} or up{app="raftlog"}) == 0
          or ((last_over_time(up{job=~".*raftlog.*"}[1h]) or last_over_time(up{app="raftlog"}[1h]))
          unless on (job, instance) up
          and on (job) count by (job) (up) < max_over_time(count by (job) (up)[1h:1m])
          unless on (job) min by (job) (raftlog_missing_replicas) == 0)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not respond."
          description: "Restart the node, or replace it."

      - alert: RaftlogNodeCutOff
        # While most nodes are down or gone, the others are not to blame. All groups share their connections.
        expr: >-
          raftlog_quorum_connected{group="0"} == 0
          and on (job) count by (job) (up == 1) > 0.5 * max_over_time(count by (job) (up)[1h:1m])
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} is running but cannot reach a majority."
          description: "Check the network and the firewalls between this node and the others."

      - alert: RaftlogFollowerLags
        # Followers that are down, cut off, or have a full disk lag too. A node is named once, not for each group.
        expr: >-
          max by (job, member) (raftlog_follower_lag_entries > 1000
          unless on (job, group, member) max by (job, group, member) (raftlog_member_connected) == 0
          unless on (job, group, member) raftlog_follower_disk_full == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.member }} of {{ $labels.job }} is {{ $value }} entries behind its leader."
          description: "Check the follower's disk and network. A follower that falls further behind fetches a snapshot."

      - alert: RaftlogClockDiffers
        # A node is named once, not for each group. Log time that is behind corrects itself within this time.
        expr: max by (job, member) (abs(raftlog_log_time_offset_seconds)) > 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Log time of {{ $labels.job }} and the clock of {{ $labels.member }} differ by {{ $value | humanizeDuration }}."
          description: "`raftlog status` shows which clock is wrong; see `raftlog docs troubleshooting#clocks`."

      # -- disks and state

      - alert: RaftlogDiskFull
        expr: raftlog_problem{problem="disk_full"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} is full and accepts no commands."
          description: "Free some space; the node recovers automatically."

      - alert: RaftlogDiskFillsUp
        expr: >-
          raftlog_disk_free_bytes < 0.1 * raftlog_disk_size_bytes
          unless on (job, instance) raftlog_problem{problem="disk_full"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanize1024 }}B left."
          description: "Free some space, or reduce the log retention; see `raftlog docs troubleshooting#snapshots`."

      - alert: RaftlogStateInDoubt
        expr: raftlog_problem{problem=~"fenced|states_differ|not_applying|replay_unconfirmed"} == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has the problem {{ $labels.problem }}."
          description: "`raftlog status` explains the problem and how to fix it."

      - alert: RaftlogHandlerLags
        # The most advanced replica counts, since a lagging one still lists events that were handled.
        expr: max by (job, handler) (min by (job, group, handler) (raftlog_handler_lag_seconds)) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The handler {{ $labels.handler }} of {{ $labels.job }} is more than five minutes behind."
          description: "`raftlog handlers list` shows its last error. Once its backlog is full, commands are rejected."

      - alert: RaftlogMigrationFailed
        # On all nodes at once: the cluster is named, not each of them.
        expr: max by (job) (raftlog_problem{problem="migration_failed"}) == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} still runs the previous class of a state machine, because the migration failed."
          description: "`raftlog status` says why. Correct the migration, and start all nodes with the next version."

      - alert: RaftlogCodeRejected
        expr: raftlog_problem{problem="code_rejected"} == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "The code of {{ $labels.instance }} of {{ $labels.job }} cannot take over the state."
          description: "`raftlog status` says why. Restart the node with corrected code, or with the code in force."

      - alert: RaftlogDeploymentPending
        # A deployment passes from node to node, so the cluster is named.
        expr: >-
          max by (job) (raftlog_problem{problem="code_not_in_force"}) == 1
          unless on (job) raftlog_problem{problem="code_rejected"} == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "For half an hour, some nodes of {{ $labels.job }} have had code that is not in force."
          description: "Such nodes serve nothing themselves. `raftlog status` says what the deployment waits for."

      - alert: RaftlogMachineMissing
        expr: >-
          raftlog_problem{problem="machine_missing"} == 1
          unless on (job, instance) raftlog_problem{problem="disk_full"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} does not run one of the state machines."
          description: "`raftlog status` names the state machine and the cause. Usually its module is not installed on that host."

      - alert: RaftlogStatesDiffered
        expr: >-
          raftlog_state_differences_total > 0
          unless raftlog_state_differences_total == raftlog_state_differences_total offset 1h
        labels:
          severity: warning
        annotations:
          summary: "Two nodes of {{ $labels.job }} had different states, in {{ $labels.part }} of group {{ $labels.group }}."
          description: "The nodes repair this automatically. If it happens again, see `raftlog docs troubleshooting#divergence` for causes."

      - alert: RaftlogQuotaNearlyFull
        expr: max by (job) (raftlog_problem{problem="quota_nearly_full"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A store of {{ $labels.job }} uses over 80 % of its quota, beyond which it rejects writes."
          description: "`raftlog status` names the store. Delete keys, or raise the quota with `raftlog kv quota`."

      - alert: RaftlogMemoryLow
        expr: raftlog_problem{problem="memory_low"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} uses over 70 % of its memory."
          description: "All replicas grow alike, and would fail together. Delete data, or give the nodes more memory."

      - alert: RaftlogCheckSkipped
        expr: >-
          max by (job, instance, check) (raftlog_check_skipped) == 1
          unless on (job, instance) raftlog_problem{problem="disk_full"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} could not run the check {{ $labels.check }}."
          description: "`raftlog status` names the cause. See `raftlog docs metrics#skipped-checks`."

      - alert: RaftlogNodeImpaired
        expr: >-
          raftlog_problem{problem!~"disk_full|fenced|states_differ|not_applying|replay_differs|replay_unconfirmed|migration_failed|code_not_in_force|code_rejected|machine_missing|quota_nearly_full|memory_low|check_skipped"} == 1
          unless on (job, instance) raftlog_problem{problem="disk_full"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has the problem {{ $labels.problem }}."
          description: "`raftlog status` explains the problem and how to fix it."

      - alert: RaftlogArchiveLags
        expr: min by (job, archive, place) (raftlog_archive_lag_seconds) > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive {{ $labels.place }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
          description: "`raftlog status` says whether an archiver runs, and what stops it; see `raftlog docs archive`."

      - alert: RaftlogArchiveUnconfirmed
        expr: min by (job, archive, place) (raftlog_archive_unconfirmed_seconds) > 1800
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive {{ $labels.place }} of {{ $labels.job }} was last confirmed restorable {{ $value | humanizeDuration }} ago."
          description: "`raftlog status` says what stops the archiver, and `raftlog archive verify` names missing files."

      - alert: RaftlogArchiveHasGaps
        expr: max by (job, archive, place) (raftlog_archive_gaps) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive {{ $labels.place }} of {{ $labels.job }} cannot restore some moments within its retention."
          description: "`raftlog status` names the state machines and the times; see `raftlog docs archive`."

      - alert: RaftlogShortOfReplicas
        expr: max by (job) (raftlog_placement_short_groups) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} placed groups of {{ $labels.job }} are short of replicas."
          description: "`raftlog placement` names them, and says what delays their repair."

      # Each new attempt clears the gauge for a while, which must not restart the 15 minutes.
      - alert: RaftlogSplitStalled
        expr: max by (job, name) (max_over_time(raftlog_split_stalled[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The split of {{ $labels.name }} in {{ $labels.job }} makes no progress."
          description: "`raftlog status` says what the split waits for; see `raftlog docs splitting`."

      - alert: RaftlogRecordGroupStalled
        expr: >-
          max by (job, name) (raftlog_record_group_undelivered_seconds) > 60
          or max by (job, name) (raftlog_record_group_leaderless_seconds) > 60
        labels:
          severity: warning
        annotations:
          summary: "The record group {{ $labels.name }} of {{ $labels.job }} lacks its instructions or a leader."
          description: "Kafka clients wait for its partitions. `raftlog status` says what to check; see `raftlog docs topics#spreading`."

      - alert: RaftlogInternalErrors
        expr: sum by (job, instance) (increase(raftlog_internal_errors_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} failed requests with internal errors."
          description: "The node keeps running. Search its log for `internal error`: the cause is a bug in raftlog or in a front end."

      - alert: RaftlogSubscribersRejected
        expr: sum by (job, instance) (increase(raftlog_rejected_subscribers_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has rejected subscribers at its limit."
          description: "Share subscriptions or add nodes; see `raftlog docs events`."

      - alert: RaftlogCertificateEnds
        expr: raftlog_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}."
          description: "Replace the certificate file; the node reloads it automatically."
