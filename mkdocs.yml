# `scripts/docs` builds the documentation site into build/site. Warnings fail the build.
site_name: P2P orchestrator
docs_dir: docs
site_dir: build/site
use_directory_urls: false   # the pages also work from a folder
theme:
  name: mkdocs
  color_mode: auto
  user_color_mode_toggle: true
  highlightjs: false        # the code samples are too short to need highlighting
plugins: [search]
extra_css: [site.css]
markdown_extensions: [admonition, tables, fenced_code, {toc: {permalink: true}}]
validation: {omitted_files: warn, absolute_links: warn, unrecognized_links: warn, anchors: warn, not_found: warn}
nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Running jobs:
      - Jobs: jobs.md
      - Scheduling: placement.md
      - A sweep from your laptop: how-to/sweep.md
      - Slurm scripts: how-to/slurm.md
      - Dask, Ray and torchrun: how-to/engines.md
      - Experiment trackers: how-to/experiments.md
      - Self-play training loops: how-to/training.md
      - Files: how-to/files.md
      - Inputs: how-to/inputs.md
      - Outputs and checkpoints: how-to/outputs.md
      - Fetching results: how-to/fetch.md
  - Clients:
      - The Python client: how-to/python.md
      - Hydra: how-to/hydra.md
      - submitit: how-to/submitit.md
      - Using the API from your programs: how-to/programs.md
      - Client failover and retries: how-to/failover.md
      - macOS and Windows: how-to/platforms.md
  - Operating:
      - Install a cluster over ssh: how-to/fleet.md
      - Mixed versions during an upgrade: how-to/upgrade.md
      - Spot instances: how-to/spot.md
      - Backup and restore: how-to/backup.md
      - TLS between nodes: how-to/tls.md
      - The dashboard: how-to/dashboard.md
      - Alerts: how-to/alerts.md
      - Prometheus and Grafana: monitoring.md
      - Tracing jobs: how-to/traces.md
  - Runbooks:
      - Work queue stalls: runbooks/WORK_QUEUE_STALLS.md
      - Leader failover: runbooks/P2P_LEADER_FAILOVER.md
      - Daemon failures: runbooks/DAEMON_FAILURE_RECOVERY.md
      - Stuck GPUs: runbooks/CLUSTER_GPU_STUCK.md
      - Model distribution: runbooks/MODEL_DISTRIBUTION_TROUBLESHOOTING.md
      - Operations: runbooks/P2P_ORCHESTRATOR_OPERATIONS.md
  - Reference:
      - p2pctl: reference/cli.md
      - HTTP API: reference/http-api.md
      - Settings: reference/settings.md
      - Events: reference/events.md
      - Alerts: reference/alerts.md
      - Glossary: glossary.md
      - Benchmarks: benchmarks.md
      - Comparison with other tools: comparison.md
  - Internals:
      - Architecture: architecture.md
      - Membership: internals/membership.md
      - Consensus: internals/consensus.md
      - The queue: internals/queue.md
      - The runner: internals/runner.md
      - The file plane: internals/files.md
      - Snapshots of jobs: internals/snapshots.md
      - Stored logs: internals/logs.md
      - Testing a change: testing.md
      - The lab: lab.md
      - "0001. The journal is Raft's from the first day, with one voter": decisions/0001-the-journal-is-raft-from-the-first-day.md
      - "0002. Jobs belong to the runner, another process": decisions/0002-the-runner-is-another-process.md
      - "0003. A claim's entry names the jobs; it does not ask for them": decisions/0003-placement-decides-before-the-entry.md
      - "0004. An attempt's folder is `jobs/<job>.<attempt>`, flat": decisions/0004-one-folder-an-attempt.md
      - "0005. The driver has threads of its own": decisions/0005-threads-not-the-event-loop.md
      - "0006. A clock that was wrong may be put right": decisions/0006-time-that-was-wrong.md
      - "0007. A voter is a node on a disk": decisions/0007-a-voter-is-a-node-on-a-disk.md
      - "0008. The journal and the state have a thread each, the replica has none": decisions/0008-the-replica-has-no-thread.md
      - "0009. A cluster is founded by one voter and grows": decisions/0009-a-cluster-is-founded-by-one.md
      - "0010. Voters speak over WebSockets that each side dials for itself": decisions/0010-each-side-dials-its-own-links.md
      - "0011. A node that does not vote has an empty store": decisions/0011-a-worker-keeps-no-copy.md
      - "0012. Any node takes any request, and a key makes asking again safe": decisions/0012-any-node-forwards-and-keys-make-it-safe.md
      - "0013. p2p/cluster/cluster.py is the one shell round the cluster's cores": decisions/0013-one-shell-round-the-cluster.md
      - "0014. A lost majority is left behind by making a new cluster": decisions/0014-recovery-makes-a-new-cluster.md
      - "0015. Voters compare what the entries did, in windows of 1,024": decisions/0015-voters-compare-what-entries-did.md
      - "0016. Placement decides in rounds, for everybody who waits": decisions/0016-placement-in-rounds.md
      - "0017. A gang is one job with several members": decisions/0017-a-gang-is-one-job.md
      - "0018. What is said of a node is journaled": decisions/0018-a-drain-is-the-leaders.md
      - "0019. An array is made a window at a time, by the entries themselves": decisions/0019-an-array-is-made-a-window-at-a-time.md
      - "0020. A failure gives a job another shape": decisions/0020-a-failure-gives-a-job-another-shape.md
      - "0021. A job gets the memory it asked for, and no more": decisions/0021-a-job-gets-the-memory-it-asked-for.md
      - "0022. A node is a certificate of the cluster's CA, under whatever address": decisions/0022-a-node-is-a-certificate-of-the-clusters-ca.md
      - "0023. The leader tells the cluster's alerts, and every voter knows which": decisions/0023-who-tells-an-alert.md
      - "0024. The process that was started is told to end first": decisions/0024-who-is-told-to-end-first.md
      - "0025. In site-packages everything lies in one folder": decisions/0025-one-folder-in-site-packages.md
      - "0026. Files are known by their digests, and travel beside the journal": decisions/0026-bytes-travel-beside-the-journal.md
      - "0027. A single job is submitted and claimed in one write": decisions/0027-submit-and-claim-in-one-write.md
      - "0028. Votes follow the machines": decisions/0028-votes-follow-the-machines.md
