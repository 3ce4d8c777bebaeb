"""The parts that do the work for the steps in `p2p.worker.lifecycle`, which is the place to start reading.

`job_files` builds an attempt's folder and stores its files, with the help of `inputs` and `outputs`. `logs` stores its
logs. `heartbeats` renews its lease, and `capacity` reports the free resources. They reach the leader through
`dispatcher_client`. `prefetch` and `next_versions` download files early. `cohorts` keeps very short attempts together.
"""
