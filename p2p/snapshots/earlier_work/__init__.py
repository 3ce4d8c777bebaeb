"""Finds out whether an attempt has made a whole result of the files that the job's earlier attempts wrote.

**Restored files never turn into a result that an undisturbed run would not give.** A program may take an unfinished
file for a finished one, as make does, or start over and append its rows again. Its job then fails at the end, although
its process has succeeded (`p2p.worker.lifecycle.results`). Nothing here changes a file, or starts a program afresh.

Each snapshot has a record of the files that the job has written (`WrittenFile`, in its manifest). `tracker` makes
that record, and observes what the next attempt does with those files. `rules` judges the observations, and `excuses`
has the names of the files that it spares.
"""
