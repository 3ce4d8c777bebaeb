# Every node setting with its default; docs/reference/settings.md describes them. Copy the ones you change to
# config/cluster.yaml, or to a file given with --config. Flags override the file, and unknown keys are errors.
# Times may be written as 2m or 1h30m, and sizes as 16G. ~ and $HOME are expanded in paths.
# A test checks this file against the code.

# node_id: my-box                 # default: the hostname
# host: 127.0.0.1                 # default: 127.0.0.1 without a token, 0.0.0.0 with one
port: 8770
# advertise: gpu-07.example.org:8770   # address for peers; none: outbound-only
peers: []                         # nodes to join through: [a:8770, b:8770]
# voter: true                     # request a vote; false: never vote; unset: automatic
priority: 0                       # election priority; the highest is preferred as leader
spot: false                       # true: a short-lived machine; SIGTERM drains it, and others are preferred for votes and files
# pool: slurm                     # the pool that started this node; implies spot, and that it never votes
adopt: false                      # start from a copied data directory, under a new disk id; use it only once
# data_dir: data/my-box           # default: data/<node-id>
log_dir: logs
# jobs_file: config/jobs.yaml
# resources: config/resources.yaml   # overrides detection: cpus, memory_mb, disk_mb, only_gpus, gpus, fixture, labels
worker: true
# auth_token_file: /etc/p2p/token    # mode 0600, random, at least 32 characters; it implies TLS
local_reads: true                 # false: the node's own user needs a token for the status pages too
plain_http_networks: []           # such as [172.17.0.0/16]: their clients may send a token without TLS
# tls_cert: /etc/p2p/node.pem       # for your own CA instead of the token's: all three or none (docs/operating/tls.md)
# tls_key: /etc/p2p/node.key        # mode 0600
# tls_ca: /etc/p2p/ca.pem           # a CA that signs only this cluster's nodes
start_wait_seconds: 30            # how long to wait at start for the previous process to exit

cluster:
  voter_target: 3                 # number of voters to maintain: 1, 3, 5 or 7
  standbys: 1                     # spare nodes kept up to date to replace a voter, if voter_target is 3 or more
  profile: lan                    # election timers follow the distance; wan: failover takes about 3 s even on a LAN
  preempt: true                   # transfer leadership to a healthy voter of higher priority, or a much nearer equal
  preempt_after_seconds: 30       # how long that voter must be healthy; doubles with each leader change in the last hour
  steady_seconds: 10              # how long a node must be healthy before it replaces a voter
  young_steady_seconds: 5         # replaces steady_seconds while there are fewer voters than voter_target
  replace_dead_after_seconds: null   # delay before an absent voter is replaced; null: 15 s, or 45 s after a clean stop
  snapshot_entries: 50000         # journal entries between snapshots of the queue
  keep_entries: 10000             # entries kept after compaction, for lagging followers
  max_clock_skew_seconds: 30      # largest clock offset with which a node may join
  lost_seconds: null              # time without the cluster after which the node stops its jobs and exits; null: never

queue:
  lease_seconds: 30               # time without a heartbeat after which a job's lease expires
  heartbeat_seconds: 5            # interval between lease renewals; at most half a lease
  max_unfinished: 2000000         # further submissions get 429
  keep_finished: null             # finished jobs to keep; null: 200,000, plus all jobs that have outputs
  keep_finished_hours: null       # null: 14 days, and jobs with outputs stay
  min_free_disk_mb: 256           # with less free space, submissions get 507

work:
  max_jobs: 256                   # limit on concurrent jobs on this node
  container_engine: auto          # for jobs with an image: auto, docker, podman, apptainer or none
  job_user: null                  # on a root node, the Unix user that jobs run as
  shared_paths: []                # folders that members' jobs may read, or write with PATH:rw
  claim_wait_seconds: 20
  log_cap_mb: 16                  # size limit of each job log; beyond it, the newest half is kept
  drain_on_sigterm: false         # treat SIGTERM as a machine shutdown: finish or requeue jobs first
  notice_seconds: 30              # time limit of that drain, and of the one before ends_at
  ends_at: null                   # unix time at which this machine ends, such as the end of a Slurm allocation
  memory_policy: kill             # action when a job exceeds its memory limit: kill, warn or off
  memory_headroom: 1.0            # the limit is requires.memory_mb times this factor
  memory_cgroup: true             # enforce limits with cgroups if possible; false: always by polling
  keep_folders: 10000             # finished attempts' directories to keep
  keep_folders_hours: 168
  keep_folders_disk_share: 0.2    # fraction of the disk for those directories; recent failures are deleted last
  gpu_sample_seconds: 5           # interval between GPU readings
  gpu_deadline_seconds: 10        # NVML timeout; no GPU is offered until it responds again
  gpu_memory_policy: warn         # kill: terminate a job that uses more memory on a shared GPU than it requested
  avoid_occupied_gpus: true       # false: also give jobs whole GPUs on which other programs compute

reaper:
  interval_seconds: 5
  stale_job_threshold_seconds: 1800   # a claimed job that has not started by then is requeued
  stuck_job_threshold_seconds: 3600   # a running job without activity for this long is stuck
  gpu_idle_seconds: 600               # idle GPUs and no output or progress for this long emit WORK_STALLED
  max_jobs_to_reap_per_cycle: 10

placement:
  group_weights: {}               # fair-share weight by group (default 1)
  preempt_gap: 20                 # priority difference needed to preempt a job; 101: no preemption
  preempt_after_seconds: 5        # how long a job waits for capacity before it preempts others

populator:
  enabled: true
  interval_seconds: 10
  totals: {}                      # overrides of populate.total by kind; prefer to set it in jobs.yaml

health:
  interval_seconds: 10
  queue_depth: 1000               # alert if more jobs are pending for longer than queue_depth_seconds
  queue_depth_seconds: 3600
  stuck_jobs: 10
  failure_rate: 0.5               # over the last hour, once failure_rate_least jobs have finished
  failure_rate_least: 10
  idle_seconds: 1800              # longest time without a completion while jobs are pending

alerts:                           # docs/operating/alerts.md
  webhooks: []                    # URLs that alerts are posted to; they are secrets, so prefer webhook_file
  webhook_file: null              # one URL per line, mode 0600; lines that start with # are skipped
  command: []                     # run for each alert: [/usr/local/bin/page-me, --now]
  emails: []                      # addresses that alerts are mailed to; needs smtp
  job_channels: [email, webhooks, command]  # channels for the notifications of jobs (--notify)
  min_severity: warning           # lowest severity that is sent: info, warning or critical
  timeout_seconds: 10             # timeout of one webhook request, command or SMTP response
  give_up_seconds: 600            # retry time, after which a notification is held until its receiver responds
  repeat_seconds: null            # interval for resending active alerts; null: never
  calm_seconds: 60                # how long a problem must be gone before its alert is cleared
  no_leader_seconds: 30           # time without a leader after which a voter raises an alert

smtp:                             # docs/guides/schedules.md
  host: null                      # the mail server; null: no e-mail is sent
  port: null                      # default: 587 for starttls, 465 for tls, 25 for none
  security: starttls              # starttls, tls or none
  ca_file: null                   # CA of the server's certificate; default: the system's CAs
  sender: null                    # the From address; required with host
  username: null                  # login name; null: no login
  password_file: null             # the login's password, mode 0600
  password: null                  # read from password_file; a value here is rejected
  user_domain: null               # a user without an address gets mail at USER@this domain
  allowed_domains: []             # domains that users may have mail sent to; empty: all

tracing:                          # docs/operating/monitoring.md; needs the extra "traces"
  otlp_endpoint: null             # http://collector:4318, or OTEL_EXPORTER_OTLP_ENDPOINT; null: off
  sample: 1.0                     # fraction of jobs that are traced

archive:                          # a continuous backup (docs/operating/backup.md)
  url: null                       # s3://bucket/prefix, or an existing folder that all nodes mount; null: off
  interval_seconds: 30            # between two backups while the queue changes
  keep_hours: 24                  # one backup per hour is kept for this long

spot_notices:                     # the notice that a cloud reclaims this machine (docs/operating/pools.md)
  provider: null                  # aws, gcp or azure
  endpoint: null                  # metadata service URL; null: the provider's default
  notice_seconds: null            # length of a notice that states no time; null: 120 on AWS, otherwise 30

files:                            # the replicated file store (docs/concepts/files.md)
  copies: 2                       # number of nodes that store each file
  replace_after_seconds: 15       # how long a node may be absent before its files are replicated elsewhere
  capacity_mb: null               # such as 90G: this node's part of a disk quota that df does not show
  disk_share: 0.5                 # fraction of this node's disk for the file store
  keep_unused_hours: 24           # how long unreferenced files are kept
  bandwidth_mb: 0                 # limit on this node's downloads, in MB/s; 0: no limit
  undeclared_outputs_mb: 1024     # limit on the new and changed files kept from an attempt with no other outputs
  cache_disk_share: 0.2           # share of the disk for cached environments and downloads
  share_urls: true                # whether nodes get URL inputs from each other
