"""Captures the files of a running job, and restores them for its next attempt.

**A snapshot is a state that the job's folder really had, and one is taken by a deadline.** A program that survives
``kill -9`` on its own machine therefore survives the loss of that machine, and loses a bounded amount of work.

Many programs do not survive a kill during a save, so `doubts` guesses whether one is in progress. A doubt can delay a
snapshot until the deadline, and have an earlier one restored first. It cannot change, prevent or discard one. The
previous paragraph must stay true if every guess is wrong.

This package works on one node's disk and store, and its functions block. It never calls the leader or another node
itself, and knows an attempt only as a `job.SnapshotJob`. `p2p.worker.snapshots` schedules its work and moves the
results between nodes. It has two entry points:

- **`capture`** takes the snapshots of one attempt. `instant` gets a real state of the files, `storing.into_store` puts
  it into the store, and `trees` describes it for the queue. The caller builds the `SnapshotWatcher` from a
  `FileActivity` (`activity`), a `JobWriters` (`writers`, with `pausing`), a `Capture` (`storing.into_store`) and a
  `NewWork` (`new_work`).
- **`restore`** puts a snapshot's files back, which `restored` reads from its trees. `continuing` does the same for a
  component that continues an earlier run.

Other code shares some of their parts:

- Outputs and inputs use `listing`, which says what files a job keeps, and `names`, which guesses what a file holds.
  They get a finished job's files as a `trees.Final`.
- Followed folders and the versions that a service publishes need real states too. They use `activity`, `doubts`,
  `instant` and `storing` directly, and meet the job's snapshots in `followed`, `received` and `published`.

`earlier_work` judges whether a program has made a whole result of its restored files. docs/internals/snapshots.md
explains the design.
"""
