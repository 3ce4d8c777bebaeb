"""The work that only the leader does: it turns requests into commands for the queue.

`dispatcher` assembles the parts, and `core` has what they share. Follow a job through them:

1. `submitting` validates the request, applies the defaults of the job's kind, and splits large requests.
2. `proposals` sends the command to the journal and waits for the result.
3. `waiting_jobs` makes the job pending when it is due, once `awaited_files` has chosen the files of its sources.
   `components` admits and starts the components of a job together.
4. `placement` serves workers' claims. They wait in `rounds`, which runs the planner and sends each worker its jobs.
5. `attempts` grants each attempt a lease (`leases`), and `heartbeats` renews it. `attempt_reports` and `snapshots`
   record what else its worker reports, and `hangs` responds if it makes no progress.
6. `results` records how it finished, and `retry_decision` decides whether a failed job is retried.

The other modules handle operators' commands (`operator_commands`, `node_maintenance`), stored files (`files`,
`file_queries`, `file_expiry`, `space_survey`, `space_holds`), `retention` and `monitoring`.

Two parts of the leader are outside this package. The populator is `coordination.unified_queue_populator`, and
`auto_submit` has its rules. The reaper is `p2p.loops.job_reaper`, which acts on what `leases` finds.

One event loop owns all of this, and its state is in memory only. A new leader rebuilds the state from the queue and
from the workers' reports, so anything that must survive a failover has to be a command.

Read next: `coordination.queue` applies the commands, and `coordination.scheduling` decides placement.
"""
