"""Brings a job's files back into the project that it was started from, and gives them to the next job.

Start with `three_way`, which has the promise and the stages of a merge. It compares the `job_changes` with what
`observe` finds in the `local_project`, and carries out a `plan`. A version that gives way goes to `other_versions`.
`databases` recognises the files that only make sense together.

The `ledger` remembers which run each file came from. With it, `brought_files` adds earlier results to the next upload,
and `afresh` finds those that ``--no-continue`` withholds.

This package prints nothing, and also runs on Windows. ``p2pctl run`` reports its results in `p2p.cli.run.bring_back`.
"""
