"""Stores the logs of attempts on several nodes, and finds the cause of a failure in them.

Start with `job_logs`, which stores logs in the format of `log_trees`. `pending_logs` lists those that could not be
stored yet, and `empty_logs` records the attempts that wrote nothing. `failure_summary` finds the line with the cause.
"""
