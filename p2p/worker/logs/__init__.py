"""Stores the logs of attempts on other nodes (`job_logs`), and finds the cause of a failure in them."""
