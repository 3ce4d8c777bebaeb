# Alerts on a cluster, for Prometheus. `promtool check rules` and `promtool test rules` (p2p.rules.test.yml) hold them.
#
# The voters all tell the same of the queue, so the leader's word is taken, or the largest while none is known to lead;
# never the sum. `cluster` is the label that targets are given (targets/*.yml); with one cluster it may be missing.
# The thresholds of the first group are those a node itself alerts on (health: in cluster.yaml); change them together.
groups:
  - name: p2p-sums
    rules:
      - record: p2p:jobs
        expr: |
          max by (cluster, state) (sum by (cluster, instance, state) (p2p_jobs) and on (cluster, instance) (p2p_is_leader == 1))
          or max by (cluster, state) (sum by (cluster, instance, state) (p2p_jobs))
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
        expr: p2p:jobs{state="pending"} > 1000
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs have been waiting for over an hour"
          description: "More is submitted than the workers of {{ $labels.cluster }} get done, or they do not claim."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#stall-or-slow-queue

      - alert: P2PJobsStuck
        expr: max by (cluster) (p2p_stuck_jobs) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} jobs in progress show no sign of life"
          description: "Their leases lapsed, their time is over, or they neither write nor compute."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-2-jobs-stuck-in-progress

      - alert: P2PFailureRate
        expr: |
          sum by (cluster) (p2p:job_events:increase1h{event="failed"})
            / sum by (cluster) (p2p:job_events:increase1h{event=~"completed|failed"}) > 0.5
          and sum by (cluster) (p2p:job_events:increase1h{event=~"completed|failed"}) >= 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the jobs that ended in the last hour failed"
          description: "Look at the newest errors: one cause for all of them is usual."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-3-every-job-fails

      - alert: P2PNothingCompletes
        expr: |
          min_over_time(p2p:jobs{state="pending"}[30m]) > 0
          and on (cluster) p2p:jobs{state="pending"} offset 30m >= 0
          and on (cluster) p2p:jobs_completed:increase30m == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Work has been pending for 30 minutes and nothing completed"
          description: "{{ $value }} jobs at the least have been pending all the while."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#pattern-1-no-worker-claims

      - alert: P2PLeasesLost
        expr: sum by (cluster) (increase(p2p_leases_lost_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "Workers fell silent in the middle of {{ $value | humanize }} attempts within 15 minutes"
          description: "Nodes die, freeze or are cut off; their jobs run again elsewhere."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#recovery-2-reset-workers

  - name: p2p-leading
    rules:
      - alert: P2PNoLeader
        # A leader that only Prometheus cannot reach leads all the same: a voter that it can reach knows of it.
        expr: |
          max by (cluster) (p2p_is_leader) == 0
          unless on (cluster) max by (cluster) (p2p_has_leader and on (cluster, instance) (p2p_is_voter == 1)) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Nobody leads"
          description: "Nothing can be submitted, claimed or reported; running jobs go on and keep their results."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#no-leader

      - alert: P2PLeaderFlaps
        expr: max by (cluster) (increase(p2p_leader_changes_total[1h])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader changed {{ $value | humanize }} times within an hour"
          description: "A starved box, a slow disk or an unsteady network ends terms; each change stops writes for a second."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PQuorumLost
        expr: max by (cluster) (p2p_voters{state="alive"}) < max by (cluster) (p2p_quorum)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} voters are alive, fewer than a majority"
          description: "Start voters until a majority runs. If their disks are gone for good, no waiting helps."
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
          description: "It does not keep up, so it could not take over at once."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#reading-links-and-voters

      - alert: P2PFsyncSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(p2p_journal_fsync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One durable write in a hundred takes {{ $labels.instance }} over {{ $value | humanizeDuration }}"
          description: "The disk under its data directory is too slow for a journal: at one second its term ends."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PCommitSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(p2p_journal_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write in a hundred waits over {{ $value | humanizeDuration }} for its answer from {{ $labels.instance }}"
          description: "The disks of a majority, the network between them, or a leader that is short of CPU."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

      - alert: P2PJournalOverloaded
        expr: increase(p2p_journal_refused_proposals_total[5m]) > 0 or p2p_journal_waiting_proposals > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The journal of {{ $labels.instance }} is asked for more than it can write"
          description: "Writes are refused with 429 or wait; submit in batches, or give it a faster disk."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#frequent-leader-changes

  - name: p2p-nodes
    rules:
      - alert: P2PNodeDown
        expr: up{job="p2p"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its jobs may go on under the runner; start it, and it takes them up again."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-node-is-down

      - alert: P2PMemberDead
        expr: max by (cluster) (p2p_members{state="dead"} and on (cluster, instance) (p2p_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} members are dead, as the leader sees it"
          description: "Nodes that Prometheus cannot reach are counted here too. One that is gone for good is removed."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#remove-a-node-permanently

      - alert: P2PGossipUnwell
        expr: p2p_gossip_health_score >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} hears others too late (health {{ $value }} of 8)"
          description: "It is short of CPU, or its network loses packets; it no longer trusts its own word on others."
          runbook: docs/runbooks/P2P_LEADER_FAILOVER.md#partitions

      - alert: P2PEventLoopLag
        expr: p2p_event_loop_lag_max_seconds > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stands still for {{ $value | humanizeDuration }} at a time"
          description: "Its process is starved of CPU or memory; at 0.6 s others take it for dead."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-node-hangs

      - alert: P2PClockSkew
        expr: p2p_clock_skew_seconds > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clocks are {{ $value | humanizeDuration }} apart, as {{ $labels.instance }} sees it"
          description: "A node that is more than 30 s off is refused at its next join."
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
          summary: "{{ $labels.instance }} has no room left"
          description: "A leader refuses submits with 507; a voter whose journal cannot be written does not count."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#a-full-disk

      - alert: P2PFilesFewCopies
        expr: max by (cluster) (p2p_file_versions_short) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} versions of files are on fewer nodes than asked"
          description: "Should the nodes that have them die, these files are lost. The alert files_few_copies names them."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#files-on-too-few-nodes

      - alert: P2PFilesOverShare
        expr: p2p_file_store_bytes > p2p_file_store_limit_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Files take {{ $value | humanize1024 }}B on {{ $labels.instance }}, more than they may"
          description: "All of them are needed by names or jobs, so none can be deleted."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#a-full-disk

      - alert: P2PDaemonFailed
        expr: p2p_daemon_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.daemon }} on {{ $labels.instance }} died five times in a row and was given up"
          description: "GET /daemons has its last error; once that is mended, POST /daemons/{{ $labels.daemon }}/restart."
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
          summary: "The runner of {{ $labels.instance }} does not answer"
          description: "This node starts no job until it does; what ran there ends as runner_lost if it has died."
          runbook: docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-runner-was-killed

      - alert: P2PResultsWait
        expr: min_over_time(p2p_worker_outbox_ends[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} results that no leader takes"
          description: "They are safe on its disk; it cannot reach a leader, or is refused by it."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#the-workers-pull-loop

      - alert: P2PGpuUnhealthy
        expr: p2p_gpu_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "GPU {{ $labels.gpu }} of {{ $labels.instance }} ({{ $labels.model }}) is not offered to jobs"
          description: "GET /nodes says why of {{ $labels.uuid }}."
          runbook: docs/runbooks/CLUSTER_GPU_STUCK.md#an-unhealthy-gpu

      - alert: P2PNvmlSilent
        expr: p2p_gpu_reading_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "NVML does not answer on {{ $labels.instance }}"
          description: "None of its GPUs is offered until it does."
          runbook: docs/runbooks/CLUSTER_GPU_STUCK.md#nvml-does-not-respond

      - alert: P2PAlertStands
        expr: p2p_alerts{severity="critical"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} itself raises {{ $value }} critical alerts"
          description: "logs/coordination.log has them as ALERT_RAISED."
          runbook: docs/runbooks/WORK_QUEUE_STALLS.md#health

      - alert: P2PAlertsReachNobody
        expr: min_over_time(p2p_alert_notices_waiting[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot tell its alerts: {{ $value }} wait"
          description: "Its webhook or its command has failed for 15 minutes; what still stands is told once it answers."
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
          summary: "The metrics of {{ $labels.instance }} come without {{ $labels.part }}"
          description: "What is left out cannot be alerted on. Its log says why."
          runbook: docs/runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#reading-the-log
