"""Starts an attempt from a snapshot. Read `snapshot_restore` first.

`member_trees` downloads the files, `resuming` and `resume_choice` add the arguments of `resume_with`, and `same_path`
and `stored_paths` keep the absolute paths in checkpoints valid. `continuing` starts a component from an earlier run.
`shortfalls` warns about whatever differs from the folder that the job had.
"""
