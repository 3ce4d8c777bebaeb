"""Finds out whether a program resumes from the checkpoints that were restored for it.

`checks` has the entry points. `restored` judges one attempt, with `roles` for the files that matter and
`first_access` for the order of reads and writes. `advice` chooses the ``--resume-with`` that the warning suggests.
`p2p.worker.agent.resume_reports` sends the result to the leader.
"""
