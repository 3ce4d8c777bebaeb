"""What this node tells the leader while its attempts run. Start with `heartbeats`, which renew their leases.

A heartbeat carries each attempt's `activity` and `checkpoints`, and the node's `capacity`. `usage_samples` measures
what they need. `attempt_notes` and `resume_reports` are sent separately. `confinement_watch` advertises whether the
node can confine jobs.
"""
