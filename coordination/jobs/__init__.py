"""The job model: what users may submit, and what the values mean. Nothing here knows the queue or the cluster.

Start with `job_fields`. It declares every field of a job once: the type, the default, where the value goes and which
nodes support it. `fields` derives the lists that the rest of the code needs from these declarations.

- `requirements` and `compound_fields` declare the nested fields. `job` has `JobSpec`, which validates a job.
- `merging` combines partial descriptions of a job, such as a kind, a file and flags.
- `states` and `limits` are constants, which need no pydantic.
- `kinds` reads ``config/jobs.yaml``, which has command templates and defaults, `schedules` and `training_loops`.
- `stored` and `records` have the types of the stored fields and of records, and `received` gives them to clients.
- `values`, `ids` and `names` hold the syntax and rules of single values.
- `shell` keeps the value of a param from becoming shell code.
- `features` says what a job needs of a worker besides its resources.
- `lane` encodes what placement needs to know about a job. Pending jobs with the same encoding form a *lane*.
  `lane_caches` holds what is derived from it.
- `validation` turns a pydantic error into one message for the user, `outcome` describes how a job finished, and
  `advice` says what to do if it failed.

Read next: `coordination.leader.submitting.submission` turns a request into jobs for the queue. docs/internals/queue.md
lists the steps for adding a field.
"""
