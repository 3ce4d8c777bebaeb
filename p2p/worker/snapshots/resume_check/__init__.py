"""Finds out whether a program resumes from the checkpoints that were restored for it.

It observes up to 500 restored files, until the program reads one or saves a checkpoint without having done so. It uses
inotify for the order of reads and writes, and access times for memory maps. The node's own reads must not count, so
code that reads restored checkpoints must run before `ResumeChecks.start`.

`checks` has the entry points. `restored` judges one attempt, with `roles` for the files that matter and
`p2p.snapshots.first_access` for the order of reads and writes. `advice` chooses the ``--resume-with`` that the warning
suggests. `p2p.worker.to_leader.resume_reports` sends the result to the leader, which journals it.
"""
