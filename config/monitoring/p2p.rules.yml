# Prometheus alerts for a cluster, checked by `promtool check rules` and `promtool test rules p2p.rules.test.yml`.
#
# Every voter reports the same queue, so the rules never sum over voters. They use the leader's value, or the largest if
# there is no leader. The `cluster` label comes from targets/*.yml, and is optional for a single cluster.
# The queue thresholds match the node's own alerts (health: in cluster.yaml), so change them together.
groups:
  - name: p2p-sums
    rules:
      - record: p2p:jobs
        expr: |
          max by (cluster, state) (sum by (cluster, instance, state) (p2p_jobs) and on (cluster, instance) (p2p_is_leader == 1))
          or max by (cluster, state) (sum by (cluster, instance, state) (p2p_jobs))
      - record: p2p:jobs_within_quota
        expr: max by (cluster) (p2p:jobs{state="pending"}) - max by (cluster) (p2p_jobs_over_quota)
      - record: p2p:job_events:increase1h
        expr: |
          max by (cluster, event) (
            sum by (cluster, instance, event) (increase(p2p_job_events_total[1h])) and on (cluster, instance) (p2p_is_leader == 1))
          or max by (cluster, event) (sum by (cluster, instance, event) (increase(p2p_job_events_total[1h])))
      - record: p2p:jobs_completed:increase30m
        expr: max by (cluster) (sum by (cluster, instance) (increase(p2p_job_events_total{event="completed"}[30m])))

  - name: p2p-queue
    rules:
      - alert: P2PQueueDeep
        expr: p2p:jobs{state="pending"} > 1000 unless on (cluster) p2p:jobs_within_quota <= 1000
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs have been waiting for over an hour"
          description: "The workers of {{ $labels.cluster }} cannot keep up with submissions, or are not claiming jobs."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#stall-or-slow-queue

      - alert: P2PJobsStuck
        expr: max by (cluster) (p2p_stuck_jobs) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs in progress are stuck"
          description: "Their leases expired, they exceeded their time limits, or they show no activity."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-2-jobs-stuck-in-progress

      - alert: P2PFailureRate
        expr: |
          sum by (cluster) (p2p:job_events:increase1h{event="failed"})
            / sum by (cluster) (p2p:job_events:increase1h{event=~"completed|failed"}) > 0.5
          and sum by (cluster) (p2p:job_events:increase1h{event=~"completed|failed"}) >= 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the jobs that finished in the last hour failed"
          description: "Check the newest errors, which usually have a single cause."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-3-every-job-fails

      - alert: P2PNothingCompletes
        expr: |
          min_over_time(p2p:jobs{state="pending"}[30m]) > 0
          and on (cluster) p2p:jobs{state="pending"} offset 30m >= 0
          and on (cluster) p2p:jobs_completed:increase30m == 0
          unless on (cluster) min_over_time(p2p:jobs_within_quota[30m]) <= 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Work has been pending for 30 minutes and nothing completed"
          description: "At least {{ $value }} jobs were pending throughout."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-1-no-worker-claims

      - alert: P2PLeasesLost
        expr: sum by (cluster) (increase(p2p_leases_lost_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leases of {{ $value | humanize }} attempts expired within 15 minutes"
          description: "Nodes are crashing, freezing or losing their connection. Their jobs are retried elsewhere."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#recovery-2-reset-workers

  - name: p2p-leading
    rules:
      - alert: P2PNoLeader
        # Do not fire if Prometheus cannot reach the leader, but a voter that it can reach knows one.
        expr: |
          max by (cluster) (p2p_is_leader) == 0
          unless on (cluster) max by (cluster) (p2p_has_leader and on (cluster, instance) (p2p_is_voter == 1)) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader"
          description: "No job can be submitted, claimed or finished. Running jobs continue and keep their results."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#no-leader

      - alert: P2PLeaderFlaps
        expr: max by (cluster) (increase(p2p_leader_changes_total[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader changed {{ $value | humanize }} times within an hour"
          description: "Likely causes are CPU starvation, a slow disk or an unstable network. Each change pauses writes for a second."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PQuorumLost
        expr: max by (cluster) (p2p_voters{state="alive"}) < max by (cluster) (p2p_quorum)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} voters are alive, fewer than a majority"
          description: "Start voters until a majority runs. If their disks are permanently lost, recover the cluster."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#no-leader

      - alert: P2PVoterDown
        expr: max by (cluster) (sum by (cluster, instance) (p2p_voters{state!="alive"}) and on (cluster, instance) (p2p_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} voters are not alive"
          description: "By default a dead voter is replaced within a minute if another node can vote. Start it, or add a node."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#reading-links-and-voters

      - alert: P2PFollowerBehind
        expr: p2p_journal_follower_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A voter is {{ $value }} entries behind {{ $labels.instance }}"
          description: "It is not keeping up, so it could not take over as leader immediately."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#reading-links-and-voters

      - alert: P2PFsyncSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(p2p_journal_fsync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Its data disk is too slow for the journal. At one second, a leader loses its leadership."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PCommitSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(p2p_journal_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 commit latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Check the voters' disks, the network between them, and the leader's CPU."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PJournalOverloaded
        expr: increase(p2p_journal_refused_proposals_total[5m]) > 0 or p2p_journal_waiting_proposals > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} is overloaded"
          description: "Writes are delayed or rejected with 429. Submit in batches, or use a faster disk."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

  - name: p2p-nodes
    rules:
      - alert: P2PNodeDown
        expr: up{job="p2p"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: "Its jobs may still be running under the runner. Start the node, and it adopts them."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-node-is-down

      - alert: P2PMemberDead
        expr: max by (cluster) (p2p_members{state="dead"} and on (cluster, instance) (p2p_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are dead, as the leader sees it"
          description: "Nodes that Prometheus cannot reach are counted here too. Remove a node that is permanently gone."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#remove-a-node-permanently

      - alert: P2PGossipUnwell
        expr: p2p_gossip_health_score >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives gossip too late (health {{ $value }} of 8)"
          description: "It is short of CPU, or its network loses packets. It is now slower to declare other nodes dead."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#partitions

      - alert: P2PEventLoopLag
        expr: p2p_event_loop_lag_max_seconds > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} stalls for up to {{ $value | humanizeDuration }}"
          description: "Its process is starved of CPU or memory. At 0.6 s, other nodes consider it dead."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-node-hangs

      - alert: P2PClockSkew
        expr: p2p_clock_skew_seconds > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clocks are {{ $value | humanizeDuration }} apart, as {{ $labels.instance }} sees it"
          description: "A node that is more than 30 s off is rejected at its next join."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#clocks

      - alert: P2PDiskFilling
        expr: p2p_disk_free_bytes / p2p_disk_size_bytes < 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          description: "On a full disk a node can neither lead nor vote."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#a-full-disk

      - alert: P2PDiskFull
        expr: p2p_disk_low == 1 or p2p_journal_unfit == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is out of disk space"
          description: "A leader hands over to a voter with room, and rejects submissions with 507 while there is none. A voter that cannot write its journal does not count toward the majority."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#a-full-disk

      - alert: P2PFilesFewCopies
        expr: max by (cluster) (p2p_file_versions_short) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} file versions have too few replicas"
          description: "These files are lost if their remaining nodes fail. The alert files_few_copies names them."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#files-on-too-few-nodes

      - alert: P2PFilesOverShare
        expr: p2p_file_store_bytes > p2p_file_store_limit_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Files take {{ $value | humanize1024 }}B on {{ $labels.instance }}, more than the limit"
          description: "All of them are needed by names or jobs, so none can be deleted."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#a-full-disk

      - alert: P2PDaemonFailed
        expr: p2p_daemon_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.daemon }} on {{ $labels.instance }} failed five times in a row and stays stopped"
          description: "GET /daemons has its last error. After fixing it, POST /daemons/{{ $labels.daemon }}/restart."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#a-daemon-has-failed

      - alert: P2PDaemonRestarts
        expr: increase(p2p_daemon_restarts_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.daemon }} on {{ $labels.instance }} was restarted {{ $value | humanize }} times within an hour"
          description: "GET /daemons has its last error."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#a-daemon-crashes-repeatedly

      - alert: P2PRunnerDown
        expr: p2p_worker_runner_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The runner of {{ $labels.instance }} does not respond"
          description: "The node starts no jobs until it does. If the runner has died, its attempts fail as runner_lost."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-runner-was-killed

      - alert: P2PResultsWait
        expr: min_over_time(p2p_worker_outbox_ends[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} results that no leader has accepted"
          description: "They are safe on its disk. The node cannot reach the leader, or the leader rejects it."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#the-workers-pull-loop

      - alert: P2PGpuUnhealthy
        expr: p2p_gpu_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.instance }} ({{ $labels.model }}) is not offered to jobs"
          description: "GET /nodes has the reason for {{ $labels.uuid }}."
          runbook: docs/runbooks/CLUSTER_GPU_STUCK.md#an-unhealthy-gpu

      - alert: P2PNvmlSilent
        expr: p2p_gpu_reading_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "NVML does not respond on {{ $labels.instance }}"
          description: "None of its GPUs is offered until it does."
          runbook: docs/runbooks/CLUSTER_GPU_STUCK.md#nvml-does-not-respond

      - alert: P2PAlertStands
        expr: p2p_alerts{severity="critical"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} active critical alerts"
          description: "logs/coordination.log has them as ALERT_RAISED."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#health

      - alert: P2PAlertsReachNobody
        expr: min_over_time(p2p_alert_notices_waiting[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver {{ $value }} alert notifications"
          description: "Its webhook or its command has failed for 15 minutes. Active alerts are sent once it recovers."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#undelivered-alerts

      - alert: P2PVersionsDiffer
        expr: count by (cluster) (count by (cluster, version) (p2p_node_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} versions have run side by side for an hour"
          description: "An upgrade was not finished."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#rolling-restart-and-upgrade

      - alert: P2PMetricsIncomplete
        expr: increase(p2p_scrape_errors_total[15m]) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "The metrics of {{ $labels.instance }} lack {{ $labels.part }}"
          description: "Alerts on the missing metrics cannot fire. The node's log has the cause."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#reading-the-log
