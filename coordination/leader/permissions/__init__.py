"""What a user's jobs may use, and which nodes may run them.

`quota_rules` limits resources. `trust_rules` and `trust_warnings` concern untrusted nodes. `job_secrets` and
`credential_store` decide which worker gets a secret value.
"""
