"""The work that only the leader does: it turns requests into commands for the queue.

`dispatcher` assembles the parts, and `core` has what they share, including the state of the `term`. Follow a job
through them:

1. `submitting` validates the request, applies the defaults of the job's kind, and checks its `permissions`.
2. `proposals` sends the command to the journal and waits for the result.
3. `sources` chooses the files that the job gets from other jobs. `components` starts the components of a job together.
4. `placing` makes the job pending when it is due, and gives it to a worker.
5. `attempts` follows each attempt from its lease to its result, and `snapshots` records what it saves meanwhile.
6. `retrying` decides whether a failed job runs again.

`definitions` applies a jobs.yaml, and `auto_submit` has the rules for the jobs that it asks for. `files` knows which
nodes hold each tree, and `copies` answers their questions. `versions` and `space` delete what is no longer needed.
`operator_commands` and `node_maintenance` serve operators, `monitoring` observes, and `untrusted` checks the calls of
untrusted nodes.

Two parts of the leader are outside this package. The populator is `coordination.unified_queue_populator`. The reaper is
`p2p.loops.job_reaper`, which acts on what `term.leases` finds.

One event loop owns all of this, and its state is in memory only. A new leader rebuilds the state from the queue and
from the workers' reports, so anything that must survive a failover has to be a command.

Read next: `coordination.queue` applies the commands, and `coordination.scheduling` decides placement.
"""
