"""Brings the files of jobs into a local folder.

`results` decides which trees of a job are fetched. `landing` writes them, using `selection`, `local_names`, `layout`,
`folder_changes`, `fetch_log` and `staging`. `fetch_record` reports a complete download to the leader.
"""
