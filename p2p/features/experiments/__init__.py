"""Collects the metrics of unchanged programs, compares runs by them, and stops the unpromising runs of an array.

docs/concepts/experiments.md has the rules, and docs/guides/results.md has examples. A worker reads an attempt's
metrics, and sends their summary to the leader. The curves stay with the attempt's logs. Start with `metric_watch`.

    node.py                 what experiments add to a node: the routes and the hooks around an attempt
    metric_watch.py         on a worker, reads the metrics of its attempts ── metric_files.py (finds their files)
       ├── metrics/         one source for each format, such as TensorBoard or a pattern, and their merging
       ├── log_progress/    estimates the progress from the bars in a log
       └── early_stops.py   reports rungs to the leader, and stops the attempts that lose
    trackers.py             the variables that name a run for W&B and MLflow
    routes/                 /results, /curves and /jobs/{id}/reports
    commands/               p2pctl results, jobs plot and jobs diff ── chart.py (draws in a terminal)

`coordination.jobs.experiments` has the pure rules: summaries, the best run and successive halving.
`coordination.leader.attempts.attempt_reports` receives what workers report, the tables ``metrics`` and ``rungs`` of
`coordination.queue.tables` store it, and `coordination.reads.experiments` builds results and curves. The files that a
job writes for the cluster (`p2p.worker.reports`) and the table of results (`p2p.cli.output.results`) are in the core.
"""
