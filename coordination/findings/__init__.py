"""Findings: a problem is diagnosed once, by a pure check, and everything else shows the result.

A check takes facts and returns a `finding.Finding`, which has a stable code and a message for people. For example, the
scheduler finds that a job needs more GPUs than any node has, and returns a finding with the code
`pending.FITS_NOWHERE`. ``p2pctl why`` prints its message. The pools, the alert ``fits_nowhere`` and ``p2pctl cluster
doctor`` all decide by its code. None of them searches the message, so it can be reworded without breaking them.

- `finding` has the type. Read it first.
- `pending` has the codes for a job that has not started, and `readiness` those for a node that accepts no work.
- `checks` has the checks that both a node's alerts and the doctor run. Each of the two collects its own facts, because
  the doctor must also work when the cluster has no leader.
- `cuda_errors` has the remedies for CUDA's errors.
- `diagnosis` puts a code into a response, as an optional field beside the message, and `received` reads it in a client.

The code of an alert is its name. A check that raises an alert builds its result with `alert_finding`, and `as_alerts`
turns such results into the names and messages that nodes store and exchange (both are in
`coordination.alert_catalogue`). The breaches in ``health`` are those same alerts (`coordination.health`). Other alerts,
such as those about dead nodes and files, go to the alert book directly as a name and a message. Warnings about a job
have their own codes, because the journal stores them (`coordination.job_warnings`).

Some messages have no code and are still searched, so search the source for their words before you reword them:

- The reasons and errors in a job's history are stored text, whose format `coordination.causes` and
  `coordination.jobs.error_text` define. The same holds for the reasons of marks, the notes of schedules and the errors
  of pools. A worker also looks for ``work.shared_paths`` in an attempt's error, so as not to repeat that advice.
- A few refusals reach another process as text, with a status that other refusals share. The CLI looks for "there is no
  job" and "is an array" to choose a hint, and `coordination.leader.files.lost.reports_loss` recognizes lost files.
  Snapshots recognize a full disk by `p2p.filestore.freeing.cleaner.NO_ROOM`.
- The CLI omits a pool's limit below its table if the message is only "is limited to N nodes", which the table shows.
"""
