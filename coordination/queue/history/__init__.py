"""The fleet's history: what the work did and what went wrong, for a year and in bounded space.

The state machine counts in the entry that ends a job, so each end counts once on every voter, and no count depends on a
job's record. What only the leader can see arrives in `commands.Observe`. Nothing here affects an entry's result, its
events or another table. Every limit is a number of rows and not an age, so a wrong clock deletes nothing.

- `recording` receives the state machine's calls. Start there.
- `subjects` limits the kinds, variants and names that have a history of their own.
- `intervals` has their `totals` over time, in intervals that widen with age. `numbers` reads those of a result.
- `moments` has single publications, dropped versions and applied definitions.
- `incidents` has alerts, pauses, lost nodes and times without a leader.

Read next: docs/internals/history.md. The queries are in `coordination.reads.history`.
"""
