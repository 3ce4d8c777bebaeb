"""Everything that a node needs to run jobs. `p2p.loops.worker_pull` drives it, and `p2p.runner` owns the processes.

Start with `local_job`, which is one attempt, and `job_spec`, which is what the leader has sent for it. `resources` and
`gpu` detect what the machine has, `allocations` assigns it to attempts, and `start_specs` describes their processes.
`agent` prepares attempts and reports to the leader, `snapshots` saves running jobs' files, `reports` reads what they
report, `inspection` examines their processes, `hangs` finds those that are stuck, `failure_summary` finds the cause
in a log, and `image_layout` maps the paths of a container. Features take part in an attempt through `hooks`.
"""
