"""Consistent snapshots of the files that a running job writes, and their restoration before its next attempt.

Everything here blocks; `job_snapshots` schedules it. docs/internals/snapshots.md describes the design.

`watcher` takes the snapshots of one attempt. `places` lists its files, and `activity` decides that no save is in
progress, from `rhythm` (timing), `writers` (open files), `growth` (logs), `half_saves` (content), `drafts` and `names`.
`capture` copies the files into the store, and `restore` puts them back.

Snapshots need journal level 8. While a voter lacks it, the worker records only rank 0's ``$P2P_CHECKPOINT_DIR``.
"""
