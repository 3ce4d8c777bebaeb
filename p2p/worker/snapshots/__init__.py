"""Snapshots of a running job's files, from which its next attempt starts.

**A snapshot is a state that the job's folder really had, and one is taken by a deadline.** A program that survives
``kill -9`` on its own machine therefore survives the loss of that machine, and loses a bounded amount of work.

Many programs do not survive a kill during a save, so `doubts` guesses whether one is in progress. A doubt can delay a
snapshot until the deadline, and have an earlier one restored first. It cannot change, prevent or discard one. The
first paragraph must stay true if every guess is wrong.

Read `watcher` first, which takes the snapshots of one attempt:

- It observes the files with `activity`, which uses `places`, `growth` and `writers`.
- `instant` captures a real state, if necessary with `pausing`. `drafts` finds an earlier one.
- `storing` puts that state into the store, and `trees` describes it for the queue.
- `new_work` (with `progress`) finds the saved work in it.

Those modules block. `job_snapshots` schedules them, and `snapshot_copies` gets each snapshot to another node.
`restoring` and `restore` bring a snapshot back, and `resume_check` observes whether the program uses it.
`earlier_work` judges whether the program has made a whole result of it.
docs/internals/snapshots.md explains the design.
"""
