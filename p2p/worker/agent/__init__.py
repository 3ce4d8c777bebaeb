"""The parts of `p2p.loops.worker_pull`, which is the place to start reading.

`job_files` prepares and stores an attempt's files, `heartbeats` renews its lease, and `attempt_results` delivers its
result. They reach the leader through `dispatcher_client`. `prefetch` and `next_versions` download files early.
`cohorts` keeps very short attempts together.
"""
