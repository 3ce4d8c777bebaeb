"""The commands for logins, users, quotas, secrets, the cluster token and the audit log."""
