"""Everything that a node needs to run jobs. `p2p.loops.worker_pull` drives it, and `p2p.runner` owns the processes.

`resources` and `gpu` detect what the machine has. `allocations` assigns it to attempts and describes their processes.
`agent` prepares attempts and reports to the leader, `snapshots` saves running jobs' files, `job_metrics` reads their
metrics, and `inspection` examines their processes. Start with `allocations`.
"""
