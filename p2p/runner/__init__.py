"""The runner: a small daemon per node that owns the job processes, so that jobs survive a restart of the node.

An exit status goes only to the parent, so the process that starts a job must outlive it. The node (`client`) and the
runner (`session`, `daemon`) share only a Unix socket. `recorder` writes each start to runner.db (`store`) and passes it
to `supervisor`, which launches the process through `starts`, `spawn` and `posix_spawn`, and later reaps it.
`background_tasks` runs the log cap (`logs`), memory polling (`memory`), activity sampling and the cleanup
after a killed runner (`orphans`). `launch` and `serve` start the daemon. `masker` and `masking` keep secrets out of
the logs, `confinement` restricts the jobs of members, and `pauses` stops a job's processes while its files are copied.
`strays` finds the job of a daemon, and `leftovers` lets background work finish. `takeover` keeps two attempts out of
one folder, and `line_buffering` keeps the logs of Python programs prompt.

Invariants (each has a test):

1. An attempt (job, number) is spawned at most once, even after it has finished, after its result was acknowledged (for
the last 10,000), and across a restart of the runner.
2. Its row is written before its process exists. Its result is on disk before it is reported, and is reported until it
is acknowledged.
3. A job is its main process and all descendants. It has finished when all of them have exited.
4. No signal is sent to a pid or process group that may have been recycled.
5. A job gets exactly the given environment, none of the runner's descriptors, and default signal handling.
6. A job that cannot be started fails with a message. No exception is raised.
7. An invalid message closes that client's connection and has no other effect.
8. If the runner is killed, the next one kills the remaining jobs, with the reason ``runner_lost``.
9. A job that exceeds its memory limit is killed with the reason ``memory_limit``, and no other job is affected.
10. The offset of a byte in a log never changes, whatever the cap drops.

Import from ``p2p.runner.client``. This module imports nothing, to keep the daemon small. Read `protocol` next for the
messages, and `supervisor` for the life cycle of an attempt.
"""
