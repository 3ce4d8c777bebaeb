"""Warm workers: jobs that stay alive and run an executor's calls one after another.

    program ── pool ── worker ── channel ══ any node ══ the job's node ══ supervisor ── child

In the program:

- `pool` holds the waiting calls, and decides how many workers there are.
- `worker` follows one job on a thread. It sends calls to the job, and decides what becomes of them if the job is lost.
- `channel` is a connection to the job, over the route of ``p2pctl jobs port-forward``. No call enters the journal.
- `worker_job` packs the modules below into the job, so both ends always have the same version.

In the job, where this project need not be installed:

- `supervisor` talks to the program and enforces time limits. `child` runs the calls. `wire` is the protocol.
"""
