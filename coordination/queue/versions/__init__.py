"""The part of the queue that lets jobs feed each other through the versions of named files.

The invariant: a job's result, its publication and the progress of its trigger are one journal entry, and every version
can be traced to the job and the versions that made it. Nothing here is kept in a leader's memory.

- `tracking` is what the state machine calls when such a job is created, claimed, finished or retried. Start there.
- `choosing` chooses inputs such as ``games@last2000``, in the entry that first claims their job.
- `series` records the jobs, failures and used versions of each series (`coordination.jobs.series`).
- `stale_starts` decides whether a job may publish what it has made (`coordination.queue.publishing`).
- `keeping` finds what a kind's `keep` deletes.
- `withdrawing` takes back the populator's waiting jobs after a change of the definition.

`coordination.queue.tables.lineage` records what each version was made from.

Read next: docs/internals/versions.md.
"""
