"""Starts an attempt from a snapshot. Read `snapshot_restore` first.

`member_trees` downloads the files, `resuming` and `resume_choice` add the arguments of `resume_with`, and `same_path`
and `stored_paths` keep the absolute paths in checkpoints valid. `continuing` starts a component from an earlier run.
`statuses` restores modes and the order of times, and `shortfalls` warns about whatever still differs.
"""
