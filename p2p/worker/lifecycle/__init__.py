"""The life of an attempt on its node, in order. `p2p.loops.worker_pull` builds these parts and connects them.

Start with `preparing` and `finishing`, which list an attempt's steps (docs/internals/attempts.md).

1. `starting` takes a claimed job, runs the steps in `preparing`, and sends it to the runner.
2. `runner_reports` records its start and its exit. Meanwhile, the `watchers` look after it.
3. `stopping` stops it early, and `leaving` stops all attempts before the machine is reclaimed.
4. `outbox` takes it through the steps in `finishing`, and delivers the result that `results` builds.

`connection` connects to the runner, and `adoption` takes over the attempts that the runner already has.
"""
