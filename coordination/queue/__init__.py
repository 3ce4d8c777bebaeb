"""The replicated work queue: a deterministic state machine on SQLite (``state.db``).

The queue changes only through `commands`. The leader encodes a command as a journal entry, and every voter applies the
committed entries in the same order with `state_machine`. Applying an entry yields a result for the caller and events.

Three rules keep the replicas identical:

- The state machine reads no clock and draws no random numbers. Times and ids are part of the command.
- The effect of an existing entry never changes. New behaviour needs a new command field (`commands.LATER`).
- One entry does a bounded amount of work. Later entries finish large batches (`parts`), `arrays` and `dependencies`.

Start with `commands`, then read `EDGES` in `state_machine` and ``schema.sql``. Most other modules own one table or one
kind of update, and their statements are in ``queries.sql``. `pending_lanes` is the view that placement reads.
`versions` publishes and deletes the versions of named files, `retry` has the queue's side of a retry, and
`tables.snapshots` chooses the snapshots from which an attempt is restored.

Read next: docs/internals/queue.md. Read-only queries are in `coordination.reads`.
"""
