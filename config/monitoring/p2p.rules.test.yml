# Tests for `promtool test rules`. Each alert must fire for a bad cluster, and stay silent just inside its threshold and
# before its `for` time. Each test checks all firing alerts, so `cluster="good"` must never fire.
# tests/unit/p2p/monitoring/prometheus/test_monitoring_files.py checks that every alert has a test.
rule_files:
  - p2p.rules.yml

evaluation_interval: 1m

tests:
  # P2PQueueDeep: over 1,000 for an hour. A lagging follower is ignored, and exactly 1,000 does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-1", state="pending", kind="selfplay"}', values: '600x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-1", state="pending", kind="training"}', values: '401x200'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-2"}', values: '0x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-2", state="pending", kind="selfplay"}', values: '0x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_jobs{cluster="good", instance="good-1", state="pending", kind="selfplay"}', values: '1000x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-2"}', values: '0x200'}
      - {series: 'p2p_jobs{cluster="good", instance="good-2", state="pending", kind="selfplay"}', values: '5000x200'}
      - {series: 'p2p_job_events_total{cluster="bad", instance="bad-1", kind="selfplay", event="completed"}', values: '0+5x200'}
      - {series: 'p2p_job_events_total{cluster="good", instance="good-1", kind="selfplay", event="completed"}', values: '0+5x200'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 61m
        exp_samples:
          - {labels: '{alertname="P2PQueueDeep", cluster="bad"}', value: 1}
    alert_rule_test:
      - eval_time: 61m
        alertname: P2PQueueDeep
        exp_alerts:
          - exp_labels: {severity: warning, cluster: bad, state: pending}
            exp_annotations:
              summary: '1001 jobs have been waiting for over an hour'
              description: 'The workers of bad cannot keep up with submissions, or are not claiming jobs.'
              runbook: 'docs/runbooks/WORK_QUEUE_STALLS.md#stall-or-slow-queue'

  # P2PQueueDeep survives a leader change: without a leader, the largest value counts. A dip resets it.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x30 0x2 0x200'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-2"}', values: '0x32 1x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-1", state="pending", kind="selfplay"}', values: '2000x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-2", state="pending", kind="selfplay"}', values: '2000x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_jobs{cluster="good", instance="good-1", state="pending", kind="selfplay"}', values: '2000x40 900 2000x40'}
      - {series: 'p2p_job_events_total{cluster="bad", instance="bad-1", kind="selfplay", event="completed"}', values: '0+5x200'}
      - {series: 'p2p_job_events_total{cluster="good", instance="good-1", kind="selfplay", event="completed"}', values: '0+5x200'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="P2PQueueDeep", cluster="bad"}', value: 1}

  # P2PJobsStuck: more than 10.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_stuck_jobs{cluster="bad", instance="bad-1"}', values: '0x5 11x20'}
      - {series: 'p2p_stuck_jobs{cluster="good", instance="good-1"}', values: '10x25'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PJobsStuck", cluster="bad"}', value: 1}

  # P2PFailureRate: over half of at least 10 finished jobs. Neither exactly half nor five of five fires.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="few", instance="few-1"}', values: '1x100'}
      - {series: 'p2p_job_events_total{cluster="bad", instance="bad-1", kind="selfplay", event="completed"}', values: '0+1x100'}
      - {series: 'p2p_job_events_total{cluster="bad", instance="bad-1", kind="selfplay", event="failed"}', values: '0+2x100'}
      - {series: 'p2p_job_events_total{cluster="good", instance="good-1", kind="selfplay", event="completed"}', values: '0+2x100'}
      - {series: 'p2p_job_events_total{cluster="good", instance="good-1", kind="selfplay", event="failed"}', values: '0+2x100'}
      - {series: 'p2p_job_events_total{cluster="few", instance="few-1", kind="selfplay", event="failed"}', values: '0x60 1 2 3 4 5x40'}
      - {series: 'p2p_job_events_total{cluster="few", instance="few-1", kind="selfplay", event="completed"}', values: '0x100'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="P2PFailureRate", cluster="bad"}', value: 1}
    alert_rule_test:
      - eval_time: 70m
        alertname: P2PFailureRate
        exp_alerts:
          - exp_labels: {severity: critical, cluster: bad}
            exp_annotations:
              summary: '66.67% of the jobs that finished in the last hour failed'
              description: 'Check the newest errors, which usually have a single cause.'
              runbook: 'docs/runbooks/WORK_QUEUE_STALLS.md#pattern-3-every-job-fails'

  # P2PNothingCompletes: pending for 30 minutes without one completion. An idle queue, new work and jobs over quota do not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_jobs{cluster="bad", instance="bad-1", state="pending", kind="selfplay"}', values: '3x100'}
      - {series: 'p2p_job_events_total{cluster="bad", instance="bad-1", kind="selfplay", event="completed"}', values: '0+1x10 10x90'}
      - {series: 'p2p_jobs{cluster="good", instance="good-1", state="pending", kind="selfplay"}', values: '0x80 3x20'}
      - {series: 'p2p_job_events_total{cluster="good", instance="good-1", kind="selfplay", event="completed"}', values: '0+1x10 10x90'}
      - {series: 'p2p_jobs_over_quota{cluster="bad", instance="bad-1"}', values: '2x100'}
      - {series: 'p2p_jobs{cluster="quota", instance="quota-1", state="pending", kind="selfplay"}', values: '2000x100'}
      - {series: 'p2p_jobs_over_quota{cluster="quota", instance="quota-1"}', values: '2000x100'}
      - {series: 'p2p_job_events_total{cluster="quota", instance="quota-1", kind="selfplay", event="completed"}', values: '9x100'}
      - {series: 'p2p_jobs{cluster="idle", instance="idle-1", state="pending", kind="selfplay"}', values: '0x100'}
      - {series: 'p2p_job_events_total{cluster="idle", instance="idle-1", kind="selfplay", event="completed"}', values: '9x100'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 38m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 44m
        exp_samples:
          - {labels: '{alertname="P2PNothingCompletes", cluster="bad"}', value: 1}
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 95m
        exp_samples:
          - {labels: '{alertname="P2PNothingCompletes", cluster="bad"}', value: 1}

  # P2PLeasesLost: more than 5 in a quarter of an hour.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_leases_lost_total{cluster="bad", instance="bad-1"}', values: '0x10 7x20'}
      - {series: 'p2p_leases_lost_total{cluster="good", instance="good-1"}', values: '0x10 3x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 24m
        exp_samples:
          - {labels: '{alertname="P2PLeasesLost", cluster="bad"}', value: 1}

  # P2PNoLeader: no leader for a minute. A new leader within the minute does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x5 0x20'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-2"}', values: '0x25'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x5 0x20'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-2"}', values: '0x6 1x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="P2PNoLeader", cluster="bad"}', value: 1}

  # P2PNoLeader: an unreachable leader counts if a reachable voter knows it, but not if only a worker does.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x5 _x20'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-2"}', values: '0x25'}
      - {series: 'p2p_has_leader{cluster="good", instance="good-2"}', values: '1x25'}
      - {series: 'p2p_is_voter{cluster="good", instance="good-2"}', values: '1x25'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-2"}', values: '0x25'}
      - {series: 'p2p_has_leader{cluster="bad", instance="bad-2"}', values: '0x25'}
      - {series: 'p2p_is_voter{cluster="bad", instance="bad-2"}', values: '1x25'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-9"}', values: '0x25'}
      - {series: 'p2p_has_leader{cluster="bad", instance="bad-9"}', values: '1x25'}
      - {series: 'p2p_is_voter{cluster="bad", instance="bad-9"}', values: '0x25'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="P2PNoLeader", cluster="bad"}', value: 1}

  # P2PLeaderFlaps: more than 5 changes within an hour.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_leader_changes_total{cluster="bad", instance="bad-1"}', values: '1x10 8x20'}
      - {series: 'p2p_leader_changes_total{cluster="good", instance="good-1"}', values: '1x10 2 3 4x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="P2PLeaderFlaps", cluster="bad"}', value: 1}

  # P2PQuorumLost: fewer are alive than a majority, by the best view there is. Two of three are enough.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '0x20'}
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-9"}', values: '1x20'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_voters{cluster="bad", instance="bad-1", state="alive"}', values: '3x5 1x15'}
      - {series: 'p2p_quorum{cluster="bad", instance="bad-1"}', values: '2x20'}
      - {series: 'p2p_voters{cluster="good", instance="good-1", state="alive"}', values: '2x20'}
      - {series: 'p2p_voters{cluster="good", instance="good-2", state="alive"}', values: '1x20'}
      - {series: 'p2p_quorum{cluster="good", instance="good-1"}', values: '2x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PQuorumLost", cluster="bad"}', value: 1}

  # P2PVoterDown: one that is not alive for 5 minutes, as the leader sees it. A partitioned node's view is ignored.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-2"}', values: '0x20'}
      - {series: 'p2p_voters{cluster="bad", instance="bad-1", state="alive"}', values: '2x20'}
      - {series: 'p2p_voters{cluster="bad", instance="bad-1", state="dead"}', values: '1x20'}
      - {series: 'p2p_voters{cluster="bad", instance="bad-1", state="unknown"}', values: '0x20'}
      - {series: 'p2p_voters{cluster="good", instance="good-1", state="alive"}', values: '3x20'}
      - {series: 'p2p_voters{cluster="good", instance="good-1", state="dead"}', values: '0x20'}
      - {series: 'p2p_voters{cluster="good", instance="good-2", state="dead"}', values: '2x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="P2PVoterDown", cluster="bad"}', value: 1}

  # P2PFollowerBehind: more than 10,000 entries for 5 minutes.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_journal_follower_lag_entries{cluster="bad", instance="bad-1"}', values: '10001x20'}
      - {series: 'p2p_journal_follower_lag_entries{cluster="good", instance="good-1"}', values: '10000x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="P2PFollowerBehind", cluster="bad"}', value: 1}

  # P2PFsyncSlow: p99 above 0.25 s. One slow write in two hundred does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="bad", instance="bad-1", le="0.25"}', values: '0+95x60'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="bad", instance="bad-1", le="0.5"}', values: '0+100x60'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="bad", instance="bad-1", le="+Inf"}', values: '0+100x60'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="good", instance="good-1", le="0.25"}', values: '0+199x60'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="good", instance="good-1", le="0.5"}', values: '0+200x60'}
      - {series: 'p2p_journal_fsync_seconds_bucket{cluster="good", instance="good-1", le="+Inf"}', values: '0+200x60'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="P2PFsyncSlow", cluster="bad"}', value: 1}

  # P2PCommitSlow: p99 above 1 s.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="bad", instance="bad-1", le="1.0"}', values: '0+95x60'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="bad", instance="bad-1", le="2.5"}', values: '0+100x60'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="bad", instance="bad-1", le="+Inf"}', values: '0+100x60'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="good", instance="good-1", le="1.0"}', values: '0+199x60'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="good", instance="good-1", le="2.5"}', values: '0+200x60'}
      - {series: 'p2p_journal_commit_seconds_bucket{cluster="good", instance="good-1", le="+Inf"}', values: '0+200x60'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="P2PCommitSlow", cluster="bad"}', value: 1}

  # P2PJournalOverloaded: any proposal was rejected, or over 10,000 are waiting.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_journal_refused_proposals_total{cluster="bad", instance="bad-1"}', values: '0x5 9x15'}
      - {series: 'p2p_journal_refused_proposals_total{cluster="good", instance="good-1"}', values: '9x20'}
      - {series: 'p2p_journal_waiting_proposals{cluster="bad", instance="bad-1"}', values: '0x10 10001x10'}
      - {series: 'p2p_journal_waiting_proposals{cluster="good", instance="good-1"}', values: '10000x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PJournalOverloaded", cluster="bad"}', value: 1}
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="P2PJournalOverloaded", cluster="bad"}', value: 1}

  # P2PNodeDown: scrapes failed for two minutes. Targets of other scrape jobs are ignored.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'up{cluster="bad", instance="bad-1", job="p2p"}', values: '1x5 0x20'}
      - {series: 'up{cluster="good", instance="good-1", job="p2p"}', values: '1x5 0 1x19'}
      - {series: 'up{cluster="good", instance="good-2", job="node"}', values: '0x25'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="P2PNodeDown", cluster="bad"}', value: 1}
    alert_rule_test:
      - eval_time: 9m
        alertname: P2PNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, cluster: bad, instance: bad-1, job: p2p}
            exp_annotations:
              summary: 'bad-1 does not respond'
              description: 'Its jobs may still be running under the runner. Start the node, and it adopts them.'
              runbook: 'docs/runbooks/DAEMON_FAILURE_RECOVERY.md#the-node-is-down'

  # P2PMemberDead: as the leader sees it. A node that has left is not dead.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-2"}', values: '0x20'}
      - {series: 'p2p_members{cluster="bad", instance="bad-1", state="dead"}', values: '1x20'}
      - {series: 'p2p_members{cluster="good", instance="good-1", state="dead"}', values: '0x20'}
      - {series: 'p2p_members{cluster="good", instance="good-1", state="left"}', values: '4x20'}
      - {series: 'p2p_members{cluster="good", instance="good-2", state="dead"}', values: '2x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="P2PMemberDead", cluster="bad"}', value: 1}

  # P2PGossipUnwell: a health score of 4 out of 8.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_gossip_health_score{cluster="bad", instance="bad-1"}', values: '4x20'}
      - {series: 'p2p_gossip_health_score{cluster="good", instance="good-1"}', values: '3x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="P2PGossipUnwell", cluster="bad"}', value: 1}

  # P2PEventLoopLag: repeatedly above half a second. A single stall does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_event_loop_lag_max_seconds{cluster="bad", instance="bad-1"}', values: '0.51x20'}
      - {series: 'p2p_event_loop_lag_max_seconds{cluster="good", instance="good-1"}', values: '0.5x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="P2PEventLoopLag", cluster="bad"}', value: 1}

  # P2PClockSkew: over 5 s.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_clock_skew_seconds{cluster="bad", instance="bad-1"}', values: '6x20'}
      - {series: 'p2p_clock_skew_seconds{cluster="good", instance="good-1"}', values: '5x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="P2PClockSkew", cluster="bad"}', value: 1}

  # P2PDiskFilling: less than 5 % free.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_disk_free_bytes{cluster="bad", instance="bad-1"}', values: '49x30'}
      - {series: 'p2p_disk_free_bytes{cluster="good", instance="good-1"}', values: '50x30'}
      - {series: 'p2p_disk_size_bytes{cluster="bad", instance="bad-1"}', values: '1000x30'}
      - {series: 'p2p_disk_size_bytes{cluster="good", instance="good-1"}', values: '1000x30'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="P2PDiskFilling", cluster="bad"}', value: 1}

  # P2PDiskFull: submissions are rejected, or the journal cannot be written.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_disk_low{cluster="bad", instance="bad-1"}', values: '0x5 1x5 0x10'}
      - {series: 'p2p_journal_unfit{cluster="bad", instance="bad-1"}', values: '0x12 1x8'}
      - {series: 'p2p_disk_low{cluster="good", instance="good-1"}', values: '0x20'}
      - {series: 'p2p_journal_unfit{cluster="good", instance="good-1"}', values: '0x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PDiskFull", cluster="bad"}', value: 1}
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="P2PDiskFull", cluster="bad"}', value: 1}

  # P2PFilesFewCopies: for ten minutes. It does not fire if a copy is made in time.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_file_versions_short{cluster="bad", instance="bad-1"}', values: '0x5 2x30'}
      - {series: 'p2p_file_versions_short{cluster="good", instance="good-1"}', values: '0x5 2x8 0x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="P2PFilesFewCopies", cluster="bad"}', value: 1}

  # P2PFilesOverShare: for a quarter of an hour. It does not fire if a clean-up frees the space in time.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_file_store_limit_bytes{cluster="bad", instance="bad-1"}', values: '100x200'}
      - {series: 'p2p_file_store_limit_bytes{cluster="good", instance="good-1"}', values: '100x200'}
      - {series: 'p2p_file_store_bytes{cluster="bad", instance="bad-1"}', values: '90x5 101x40'}
      - {series: 'p2p_file_store_bytes{cluster="good", instance="good-1"}', values: '90x5 101x10 100x30'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="P2PFilesOverShare", cluster="bad"}', value: 1}

  # P2PDaemonFailed: in the state failed. A daemon that was stopped manually or awaits a restart does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_daemon_state{cluster="bad", instance="bad-1", daemon="job_reaper", state="failed"}', values: '0x5 1x10'}
      - {series: 'p2p_daemon_state{cluster="good", instance="good-1", daemon="job_reaper", state="stopped"}', values: '1x15'}
      - {series: 'p2p_daemon_state{cluster="good", instance="good-1", daemon="job_reaper", state="failed"}', values: '0x15'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PDaemonFailed", cluster="bad"}', value: 1}

  # P2PDaemonRestarts: more than 3 within an hour.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_daemon_restarts_total{cluster="bad", instance="bad-1", daemon="job_reaper"}', values: '0x10 5x20'}
      - {series: 'p2p_daemon_restarts_total{cluster="good", instance="good-1", daemon="job_reaper"}', values: '0x10 1 2x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="P2PDaemonRestarts", cluster="bad"}', value: 1}

  # P2PRunnerDown: for two minutes.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_worker_runner_up{cluster="bad", instance="bad-1"}', values: '1x5 0x15'}
      - {series: 'p2p_worker_runner_up{cluster="good", instance="good-1"}', values: '1x5 0 1x14'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="P2PRunnerDown", cluster="bad"}', value: 1}

  # P2PResultsWait: never empty for a quarter of an hour. An outbox that empties now and then does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_worker_outbox_ends{cluster="bad", instance="bad-1"}', values: '0x5 3x30'}
      - {series: 'p2p_worker_outbox_ends{cluster="good", instance="good-1"}', values: '3x9 0 3x8 0 3x16'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="P2PResultsWait", cluster="bad"}', value: 1}

  # P2PGpuUnhealthy: for 5 minutes.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_gpu_healthy{cluster="bad", instance="bad-1", gpu="0", uuid="GPU-1", model="H100"}', values: '1x5 0x15'}
      - {series: 'p2p_gpu_healthy{cluster="good", instance="good-1", gpu="0", uuid="GPU-1", model="H100"}', values: '1x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="P2PGpuUnhealthy", cluster="bad"}', value: 1}

  # P2PNvmlSilent: for 5 minutes.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_gpu_reading_up{cluster="bad", instance="bad-1"}', values: '1x5 0x15'}
      - {series: 'p2p_gpu_reading_up{cluster="good", instance="good-1"}', values: '1x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="P2PNvmlSilent", cluster="bad"}', value: 1}

  # P2PAlertStands: a critical one. Warnings have alerts of their own here.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_alerts{cluster="bad", instance="bad-1", severity="critical"}', values: '0x5 1x15'}
      - {series: 'p2p_alerts{cluster="good", instance="good-1", severity="critical"}', values: '0x20'}
      - {series: 'p2p_alerts{cluster="good", instance="good-1", severity="warning"}', values: '3x20'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="P2PAlertStands", cluster="bad"}', value: 1}

  # P2PAlertsReachNobody: notifications waited throughout. A brief receiver outage does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_alert_notices_waiting{cluster="bad", instance="bad-1"}', values: '0x5 2x35'}
      - {series: 'p2p_alert_notices_waiting{cluster="good", instance="good-1"}', values: '0x5 2x10 0 2x14 0 2x8'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="P2PAlertsReachNobody", cluster="bad"}', value: 1}

  # P2PVersionsDiffer: for an hour. An upgrade in progress does not fire.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_node_info{cluster="bad", instance="bad-1", node="n1", cluster_id="x", version="1.0"}', values: '1x100'}
      - {series: 'p2p_node_info{cluster="bad", instance="bad-2", node="n2", cluster_id="x", version="1.1"}', values: '1x100'}
      - {series: 'p2p_node_info{cluster="good", instance="good-1", node="n1", cluster_id="x", version="1.0"}', values: '1x100'}
      - {series: 'p2p_node_info{cluster="good", instance="good-2", node="n2", cluster_id="x", version="1.1"}', values: '1x40'}
      - {series: 'p2p_node_info{cluster="good", instance="good-2", node="n2", cluster_id="x", version="1.0"}', values: '_x41 1x60'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="P2PVersionsDiffer", cluster="bad"}', value: 1}

  # P2PMetricsIncomplete: a part of the metrics fails repeatedly.
  - interval: 1m
    input_series:
      - {series: 'p2p_is_leader{cluster="bad", instance="bad-1"}', values: '1x200'}
      - {series: 'p2p_is_leader{cluster="good", instance="good-1"}', values: '1x200'}
      - {series: 'p2p_scrape_errors_total{cluster="bad", instance="bad-1", part="queue"}', values: '0x5 0+1x30'}
      - {series: 'p2p_scrape_errors_total{cluster="good", instance="good-1", part="queue"}', values: '7x35'}
    promql_expr_test:
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="P2PMetricsIncomplete", cluster="bad"}', value: 1}
