"""Gives an attempt its secrets and sealed credentials, and keeps them out of what it reports.

Start with `job_secrets`, which fetches them from the leader. `unsealing` puts the credentials back into the job's spec.
"""
