"""Stores the logs of attempts on other nodes. Start with `job_logs`."""
