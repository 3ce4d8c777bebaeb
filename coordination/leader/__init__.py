"""The work that only the leader does: it turns requests into commands for the queue.

Start with `dispatcher`, and follow a job through it:

1. `submission` validates the request and applies the defaults of the job's kind. `batches` splits large requests.
2. `proposals` sends the command to the journal and waits for the result.
3. Workers' claims wait in `rounds`, which runs the planner and sends each worker its jobs.
4. `leases` tracks heartbeats and finds lost attempts. `retry_decision` decides whether a failed job is retried.

The other modules handle operators' commands (`operator_orders`, `node_maintenance`), jobs that the cluster submits
itself (`recurring`, `loop_keeper`, `population`), stored files (`file_holders`, `snapshot_keeper`) and `retention`.

One event loop owns all of this, and its state is in memory only. A new leader rebuilds the state from the queue and
from the workers' reports, so anything that must survive a failover has to be a command.

Read next: `coordination.queue` applies the commands, and `coordination.scheduling` decides placement.
"""
