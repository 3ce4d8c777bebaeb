"""Brings the files of jobs into a local folder.

`results` decides which trees of a job are fetched. `landing` writes them, using `selection`, `local_names`, `layout`,
`folder_changes`, `fetch_log`, `earlier_versions` and `staging`. `other_jobs` checks the destination beforehand.
`shortfall` finds what a download lacks, and `fetch_record` reports a complete one to the leader.
"""
