"""The routes for users, quotas, secrets and the audit log, and for the credentials of nodes."""
