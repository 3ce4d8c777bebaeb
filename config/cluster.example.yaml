# Every setting of a node with its default. Copy what you change to config/cluster.yaml (read if it exists) or to a file
# named by --config. Flags win over the file. Unknown keys are errors that name the nearest right one. Times may be
# written 2m or 1h30m, sizes 16G; paths know ~ and $HOME.
# A test keeps this file true.

# node_id: my-box                 # default: the hostname
# host: 127.0.0.1                 # default: 127.0.0.1 without a token, 0.0.0.0 with one
port: 8770
# advertise: gpu-07.example.org:8770   # what peers dial; none: nobody can dial this node, it dials them
peers: []                         # addresses of live members to join through: [a:8770, b:8770]
# voter: true                     # ask to be a voter; false: never be one; unset: the autopilot decides
priority: 0                       # bully priority; the higher leads
spot: false                       # true: a short-lived machine; other nodes are preferred for votes and files
adopt: false                      # use a copied data directory, under a new disk id; not to be left on
# data_dir: data/my-box           # default: data/<node-id>
log_dir: logs
# jobs_file: config/jobs.yaml
# resources: config/resources.yaml   # overrides what is detected: cpus, memory_mb, disk_mb, gpus, fixture, labels
worker: true
# auth_token_file: /etc/p2p/token    # mode 0600, at least 16 characters
# tls_cert: /etc/p2p/node.pem       # mutual TLS between nodes: all three or none (docs/how-to/tls.md)
# tls_key: /etc/p2p/node.key        # mode 0600
# tls_ca: /etc/p2p/ca.pem           # the CA of this cluster's nodes, and of nobody else
start_wait_seconds: 30            # how long a start waits for its predecessor to end

cluster:
  voter_target: 3                 # voters the autopilot keeps: 1, 3, 5 or 7
  standbys: 1                     # spare nodes kept caught up to replace a voter, if voter_target is 3 or more
  profile: lan                    # wan: members more than 60 ms apart; failover takes about 3 s then
  preempt: true                   # a voter of higher priority gets the leadership back once it is steady
  preempt_after_seconds: 30       # how long it must have been well; doubles with each change of leader in the hour
  steady_seconds: 10              # how long a member must have been well to replace a voter
  young_steady_seconds: 5         # the same while there are fewer voters than voter_target
  replace_dead_after_seconds: null   # an absent voter is replaced after this; null: 15 s, or 45 s after a clean stop
  snapshot_entries: 50000         # a snapshot of the queue is made after this many journal entries
  keep_entries: 10000             # entries kept behind a snapshot for followers that are a little behind
  max_clock_skew_seconds: 30      # whose clock is further off is refused at join

queue:
  lease_seconds: 30               # how long a silent worker keeps its jobs
  heartbeat_seconds: 5            # how often a worker renews them; at most half a lease
  max_unfinished: 2000000         # beyond it submits get 429
  keep_finished: null             # finished jobs remembered; null: 200,000, and jobs with outputs stay beyond that
  keep_finished_hours: null       # null: 14 days, and jobs with outputs stay until space is needed
  min_free_disk_mb: 256           # below it submits get 507

work:
  max_jobs: 256                   # at once on this node, whatever they ask for
  claim_wait_seconds: 20
  log_cap_mb: 16                  # per stream of a job; the newest half is kept beyond it
  drain_on_sigterm: false         # SIGTERM means that the machine goes away: jobs end or move on before the node stops
  notice_seconds: 30              # with drain_on_sigterm: how long it may take
  memory_policy: kill             # a job that uses more than its requires.memory_mb: kill, warn or off
  memory_headroom: 1.0            # times requires.memory_mb is the limit
  memory_cgroup: true             # held by cgroups where they may be made; else, or with false, watched
  keep_folders: 10000             # folders of ended attempts
  keep_folders_hours: 168
  keep_folders_disk_share: 0.2    # of their disk, for all of them; the newest failures go last
  gpu_sample_seconds: 5           # how often the GPUs are looked at
  gpu_deadline_seconds: 10        # NVML silent for so long: no GPU is offered until it answers again
  gpu_memory_policy: warn         # kill: end a job that uses more memory of a shared GPU than it asked for

reaper:
  interval_seconds: 5
  stale_job_threshold_seconds: 1800   # claimed for this long and never started
  stuck_job_threshold_seconds: 3600   # in progress this long without a sign of life
  gpu_idle_seconds: 600               # a job with GPUs that idle this long, without output or progress: WORK_STALLED
  max_jobs_to_reap_per_cycle: 10

placement:
  group_weights: {}               # group: its weight in fair share; 1 if not named
  preempt_gap: 20                 # work of so much lower priority is asked to make way; 101: none ever is
  preempt_after_seconds: 5        # once a job has waited for room this long

populator:
  enabled: true
  interval_seconds: 10
  totals: {}                      # kind: as its populate.total in jobs.yaml, which is the place for it

health:
  interval_seconds: 10
  queue_depth: 1000               # pending jobs, for over queue_depth_seconds
  queue_depth_seconds: 3600
  stuck_jobs: 10
  failure_rate: 0.5               # of the last hour's finished jobs, once there are failure_rate_least
  failure_rate_least: 10
  idle_seconds: 1800              # since the last completion, with work pending

alerts:                           # docs/how-to/alerts.md
  webhooks: []                    # URLs that alerts are posted to; better in webhook_file, for they are secrets
  webhook_file: null              # one URL a line, mode 0600; lines that begin with # are skipped
  command: []                     # run for each alert: [/usr/local/bin/page-me, --now]
  min_severity: warning           # info, warning or critical; lesser ones are told nobody
  timeout_seconds: 10             # of one attempt to tell, and of the command
  give_up_seconds: 600            # what could not be told for so long waits until the receiver is back
  repeat_seconds: null            # tell what still stands again after so long; null: never
  calm_seconds: 60                # how long a condition must be over before its alert is cleared
  no_leader_seconds: 30           # a voter that has seen no leader for so long raises an alert

tracing:                          # docs/how-to/traces.md; needs the extra "traces"
  otlp_endpoint: null             # http://collector:4318, or OTEL_EXPORTER_OTLP_ENDPOINT; null: off
  sample: 1.0                     # the share of jobs that are traced

archive:                          # a continuous backup (docs/how-to/backup.md)
  url: null                       # s3://bucket/prefix, or an existing folder that all nodes mount; null: off
  interval_seconds: 30            # between two backups while the queue changes
  keep_hours: 24                  # one backup per hour is kept for this long

spot_notices:                     # the notice that a cloud reclaims this machine (docs/how-to/spot.md)
  provider: null                  # aws, gcp or azure
  endpoint: null                  # of its metadata service; null: the provider's usual one

files:                            # what jobs bring and leave (docs/how-to/files.md)
  copies: 2                       # on so many nodes
  replace_after_seconds: 15       # a node is away for so long: what it had is copied to others
  disk_share: 0.5                 # of the disk, on this node
  keep_unused_hours: 24           # files that nothing needs
  bandwidth_mb: 0                 # MB a second that this node fetches at most; 0: no limit
  undeclared_outputs_mb: 1024     # new and changed files that are kept of an attempt without other outputs
