# `scripts/docs` builds the documentation site into build/site. Warnings fail the build.
site_name: P2P orchestrator
site_description: Runs your unchanged training on Linux machines, resumes it when a machine fails, and brings the model back.
docs_dir: docs
site_dir: build/site
use_directory_urls: false   # the pages also work from a folder
exclude_docs: /theme/
theme: {name: null, custom_dir: docs/theme, static_templates: [search.html], include_search_page: true}
hooks: [docs/theme/hooks.py]
plugins: [search]
markdown_extensions: [tables, fenced_code, {codehilite: {guess_lang: false}}, {toc: {permalink: "#"}}]
validation: {omitted_files: warn, absolute_links: warn, unrecognized_links: warn, anchors: warn, not_found: warn}
nav:
  - Introduction: index.md
  - Getting started:
      - Installation: getting-started/install.md
      - Tutorial: getting-started/tutorial.md
      - Your own machines: getting-started/cluster.md
  - Guides:
      - Run a command: guides/run.md
      - Resume a training: guides/resume.md
      - Common trainers: guides/trainers.md
      - Batch inference: guides/batch-inference.md
      - Upload code and data: guides/data.md
      - Hugging Face models: guides/hugging-face.md
      - Fetch results: guides/fetch.md
      - Install packages: guides/environments.md
      - Containers: guides/containers.md
      - Secrets: guides/secrets.md
      - Grids and early stopping: guides/grids.md
      - Compare results: guides/results.md
      - Experiment trackers: guides/trackers.md
      - Pipelines: guides/pipelines.md
      - Schedules and notifications: guides/schedules.md
      - Multi-node jobs: guides/multi-node.md
      - A learner and its players: guides/components.md
      - Shells, notebooks and ssh: guides/interactive.md
      - Services: guides/services.md
      - The Python client: guides/python.md
      - Hydra and submitit: guides/hydra.md
      - The HTTP API: guides/http.md
      - Slurm scripts: guides/slurm.md
      - For coding agents: guides/agents.md   # from the package: see hooks.py
  - Concepts:
      - Jobs: concepts/jobs.md
      - Scheduling: concepts/scheduling.md
      - Failures: concepts/failures.md
      - Files: concepts/files.md
      - Versions and triggers: concepts/versions.md
      - Environments and images: concepts/environments.md
      - Experiments: concepts/experiments.md
      - The cluster: concepts/cluster.md
      - Pools: concepts/pools.md
      - Access: concepts/access.md
      - Confinement: concepts/confinement.md
      - Security: concepts/security.md
      - How fleet uses ssh: concepts/ssh.md
  - Operating:
      - Install over ssh: operating/fleet.md
      - Keep a fleet learning: operating/self-play.md
      - Join without ssh: operating/join.md
      - Run on Kubernetes: operating/kubernetes.md
      - Upgrade: operating/upgrade.md
      - Remove a node: operating/remove.md
      - Share with a team: operating/team.md
      - TLS: operating/tls.md
      - Back up and restore: operating/backup.md
      - Monitoring: operating/monitoring.md
      - Alerts: operating/alerts.md
      - Pools and spot machines: operating/pools.md
      - Pools on Slurm: operating/pools-slurm.md
      - Pools on Kubernetes: operating/pools-kubernetes.md
      - Pools on clouds: operating/pools-clouds.md
      - Runbooks:
          - Using the runbooks: runbooks/index.md
          - Work queue stalls: runbooks/WORK_QUEUE_STALLS.md
          - Leader failover: runbooks/P2P_LEADER_FAILOVER.md
          - Daemon failures: runbooks/DAEMON_FAILURE_RECOVERY.md
          - Stuck GPUs: runbooks/CLUSTER_GPU_STUCK.md
          - Model distribution: runbooks/MODEL_DISTRIBUTION_TROUBLESHOOTING.md
          - Operations: runbooks/P2P_ORCHESTRATOR_OPERATIONS.md
  - Reference:
      - p2pctl: reference/cli.md
      - Python API: reference/python.md
      - HTTP API: reference/http-api.md
      - Slurm compatibility: reference/slurm.md
      - Settings: reference/settings.md
      - Events: reference/events.md
      - Alerts: reference/alerts.md
      - Warnings: reference/warnings.md
      - Retry rules: reference/retries.md
      - Prometheus metrics: reference/metrics.md
      - Restarts: reference/restarts.md
      - Limits: reference/limits.md
      - Benchmarks: reference/benchmarks.md
      - Comparison: reference/comparison.md
      - Glossary: reference/glossary.md
  - For contributors:
      - Architecture: architecture.md
      - Testing a change: testing.md
      - The lab: lab.md
      - Internals:
          - internals/membership.md
          - internals/consensus.md
          - internals/queue.md
          - internals/attempts.md
          - internals/runner.md
          - internals/files.md
          - internals/versions.md
          - internals/history.md
          - internals/snapshots.md
          - internals/components.md
          - internals/followed-folders.md
          - internals/logs.md
          - internals/environments.md
          - internals/interactive.md
          - internals/pools.md
          - internals/benchmarks.md
      - Design decisions:
          - decisions/0001-raft-for-every-cluster-size.md
          - decisions/0002-separate-runner-process.md
          - decisions/0003-place-jobs-before-journaling.md
          - decisions/0004-one-folder-per-attempt.md
          - decisions/0005-disk-io-on-threads.md
          - decisions/0006-clock-corrections.md
          - decisions/0007-voter-identity.md
          - decisions/0008-no-replica-thread.md
          - decisions/0009-single-founder.md
          - decisions/0010-websocket-links.md
          - decisions/0011-no-queue-copy-on-workers.md
          - decisions/0012-forwarding-and-idempotency-keys.md
          - decisions/0013-one-cluster-class.md
          - decisions/0014-recovery-creates-a-new-cluster.md
          - decisions/0015-divergence-check.md
          - decisions/0016-placement-in-rounds.md
          - decisions/0017-gang-as-one-job.md
          - decisions/0018-journal-cordon-and-drain.md
          - decisions/0019-incremental-arrays.md
          - decisions/0020-retry-hints-as-requirements.md
          - decisions/0021-memory-limits.md
          - decisions/0022-tls-identity.md
          - decisions/0023-alert-ownership.md
          - decisions/0024-signal-main-process-first.md
          - decisions/0025-single-installed-package.md
          - decisions/0026-files-outside-the-journal.md
          - decisions/0027-submit-and-claim-in-one-write.md
          - decisions/0028-fast-voter-replacement.md
          - decisions/0029-steps-run-inside-the-job.md
          - decisions/0030-routes-are-measured-on-demand.md
          - decisions/0031-landlock-without-root.md
          - decisions/0032-untrusted-nodes-only-connect-outwards.md
extra:
  redirects:   # the pages of earlier releases, and their successors
    benchmarks.md: reference/benchmarks.md
    comparison.md: reference/comparison.md
    glossary.md: reference/glossary.md
    guarantees.md: concepts/failures.md
    how-to/alerts.md: operating/alerts.md
    how-to/backup.md: operating/backup.md
    how-to/confinement.md: concepts/confinement.md
    how-to/containers.md: guides/containers.md
    how-to/costs.md: operating/pools-clouds.md
    how-to/dashboard.md: operating/monitoring.md
    how-to/engines.md: guides/multi-node.md
    how-to/environments.md: guides/environments.md
    how-to/experiments.md: guides/trackers.md
    how-to/failover.md: guides/http.md
    how-to/fetch.md: guides/fetch.md
    how-to/files.md: guides/data.md
    how-to/fleet.md: operating/fleet.md
    how-to/goodput.md: guides/resume.md
    how-to/grids.md: guides/grids.md
    how-to/hydra.md: guides/hydra.md
    how-to/inputs.md: guides/data.md
    how-to/interactive.md: guides/interactive.md
    how-to/job-files.md: guides/run.md
    how-to/join.md: operating/join.md
    how-to/kubernetes.md: operating/kubernetes.md
    how-to/lock-out.md: operating/remove.md
    how-to/metrics.md: guides/results.md
    how-to/notify.md: guides/schedules.md
    how-to/outputs.md: guides/fetch.md
    how-to/pipelines.md: guides/pipelines.md
    how-to/platforms.md: getting-started/install.md
    how-to/pools-clouds.md: operating/pools-clouds.md
    how-to/pools-kubernetes.md: operating/pools-kubernetes.md
    how-to/pools-nodes.md: concepts/pools.md
    how-to/pools-slurm.md: operating/pools-slurm.md
    how-to/pools.md: operating/pools.md
    how-to/programs.md: guides/http.md
    how-to/python.md: guides/python.md
    how-to/rerun.md: guides/results.md
    how-to/results.md: guides/results.md
    how-to/resume.md: guides/resume.md
    how-to/run.md: guides/run.md
    how-to/secrets.md: guides/secrets.md
    how-to/services.md: guides/services.md
    how-to/slurm-commands.md: reference/slurm.md
    how-to/slurm-options.md: reference/slurm.md
    how-to/slurm.md: guides/slurm.md
    how-to/spot.md: operating/pools.md
    how-to/ssh.md: guides/interactive.md
    how-to/stop-early.md: guides/grids.md
    how-to/submitit.md: guides/hydra.md
    how-to/sweep.md: getting-started/cluster.md
    how-to/team.md: operating/team.md
    how-to/tls.md: operating/tls.md
    how-to/traces.md: operating/monitoring.md
    how-to/trainers.md: guides/trainers.md
    how-to/training.md: concepts/jobs.md
    how-to/upgrade.md: operating/upgrade.md
    jobs.md: concepts/jobs.md
    limits.md: reference/limits.md
    monitoring.md: operating/monitoring.md
    placement.md: concepts/scheduling.md
    security.md: concepts/security.md
    tutorial.md: getting-started/tutorial.md
