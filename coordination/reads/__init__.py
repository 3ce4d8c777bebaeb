"""Read-only queries of the queue, and the reports that are derived from them.

Start with `reader`. Its `QueueReader` has its own thread and SQLite connection, so a slow listing never delays the
state machine. A caller passes a function to `Dispatcher.ask`, and that function sees one consistent snapshot. The
result reflects the entries that this node has applied. The API layer decides whether that is recent enough.

- `job_list`, `ended_jobs` and `failed_attempts` list and count jobs.
- `files` reports stored files, `experiments` metrics and results, and `timeline` where a job's time went.
- `history` reports the work and the incidents of the past year, and `summary` condenses them to one screen.
- `progress`, `trace` and `error_groups` compute reports from records, without any I/O.
- `retry_facts` reads what the leader needs to decide a retry.
- `tries` defines the records by which `coordination.scheduling.blame` judges nodes.

Read next: `coordination.operations` combines these reads into responses.
"""
