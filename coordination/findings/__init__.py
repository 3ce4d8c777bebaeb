"""Findings: a problem is diagnosed once, by a pure check, and everything else shows the result.

A check takes facts and returns a `finding.Finding`, which has a stable code and a message for people. For example, the
scheduler finds that a job needs more GPUs than any node has, and returns a finding with the code
`pending.FITS_NOWHERE`. ``p2pctl why`` prints its message. The pools, the alert ``fits_nowhere`` and ``p2pctl cluster
doctor`` all decide by its code. None of them searches the message, so it can be reworded without breaking them.

- `finding` has the type. Read it first.
- `pending` has the codes for a job that has not started, and `readiness` those for a node that accepts no work.
- `checks` has the checks that both a node's alerts and the doctor run. Each of the two collects its own facts, because
  the doctor must also work when the cluster has no leader.
- `diagnosis` puts a code into a response, as an optional field beside the message, and `received` reads it in a client.
- `older_nodes` guesses the code from the message if a node is too old to send one. Put any such guess there.

The code of an alert is its name (`coordination.alert_catalogue`). The breaches in ``health`` are those same alerts
(`coordination.health`). Warnings about a job have their own codes, because the journal stores them
(`coordination.job_warnings`). The reasons and errors in a job's history are stored text, whose format
`coordination.causes` and `coordination.jobs.error_text` define.
"""
