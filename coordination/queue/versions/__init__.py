"""The part of the queue that lets jobs feed each other through the versions of named files.

The invariant: one function makes every version, from a whole result that has passed its gate, and a version that
anything still needs is never deleted. A job's result, its publication and the progress of its trigger are one journal
entry. Nothing here is kept in a leader's memory.

- `making` makes every version. Start there.
- `keeping` has the holds, deletes what is beyond a `keep`, and notices the readers that have missed versions.
- `rolling_back` withdraws, restores and drops versions, by the ancestors that `descent` records.
- `names` is what the state machine calls for those three.
- `tracking` is what it calls when a job of a series, or one with late inputs, is created, claimed or finished.
- `choosing` chooses inputs such as ``games@last2000``.
- `series` records the jobs and used versions of each series (`coordination.jobs.series`).
- `following` moves the windows of a running job.
- `serving` prepares each start of a service, and copies it for the time of its restart.
- `replacing` cancels the populator's waiting jobs after a change of the definition.

`coordination.queue.tables.lineage` records what each version was made from.

Read next: docs/internals/versions.md.
"""
