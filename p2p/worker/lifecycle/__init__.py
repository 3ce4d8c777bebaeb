"""The life of an attempt on its node, in order. `p2p.loops.worker_pull` builds these parts and connects them.

Start with `preparing` and `finishing`, which have an attempt's steps (docs/internals/attempts.md).

1. `starting` takes a claimed job, runs the steps in `preparing`, and sends it to the runner. If an earlier attempt may
   still run in the same folder, `folder_takeover` stops that first.
2. `runner_reports` records its start and its exit. Meanwhile, the `watchers` look after it.
3. `stopping` stops it early, and `leaving` stops all attempts before the machine is reclaimed.
4. `finishing` takes it from its exit to its result. `job_files` stores its outputs, and `results` builds the result.
5. `outbox` drives those stages and delivers the results in batches, for which `cohorts` keeps short attempts together.

`connection` connects to the runner, and `adoption` takes over the attempts that the runner already has.
"""
