"""The runner: one small daemon per node that owns job processes, so that the orchestrator may die before they do.

    orchestrator                     runner (this package, a process of its own)                    jobs
    ------------                     ------------------------------------------------               ----
    client.py ----- runner.sock ---> session.py -> daemon.py --start--> recorder.py --intent--> store.py (runner.db)
       ^  ^                                            |                     |
       |  '-- reports (at least once, until acked) ----'                     v admitted
       |                                                               supervisor.py -> starts.py --> main process
       |                                                                  |   ^                         '- strays
       '-- connect(): all that runs or is not acked    end on disk <------'   '-- SIGCHLD, wait4 <--------'

    starts.py starts the processes that spawn.py prepares, on five threads, through posix_spawn.py.

    background_tasks.py runs: logs.py, which caps stdout and stderr (stream.py has their layout on disk); memory.py,
    which watches memory limits that no cgroup enforces (groups.py); activity.py, which samples signs of life; and
    orphans.py, which ends the jobs of a killed runner. process_tree.py finds the job that a process belongs to,
    processes.py reads what the kernel knows of it, kernel_log.py which processes the OOM killer has ended. launch.py
    and serve.py start the daemon; signals.py brings it SIGCHLD and SIGTERM.

Theory of operation. A process's exit status goes to its parent only, so whoever starts a job must outlive it. The
orchestrator is large, changes often and is restarted by hand; the runner is small and does one thing. The two share no
memory and no descriptors. They share a Unix socket; and the runner keeps a table of attempts, which is also the outbox
of those that have ended.

Invariants (each has a test):

1. An attempt (job, number) is spawned at most once, however often a start is requested: also after it ended, also after
   its end was acknowledged (for the last 10,000), also across a restart of the runner.
2. Its row is written before its process exists. Its end is on disk before it is reported, and reported until it is
   acknowledged.
3. A job is its main process and all descendants of that. It has ended when all of them are gone.
4. No signal goes to a process or group that may be another one with a recycled id.
5. A job sees exactly the environment it was given, no descriptor of the runner's, and default signals.
6. What is wrong with a job (no such program, no permission, no directory) ends its attempt with a sentence; nothing is
   raised.
7. A client's illegal message closes that client's connection, and has no other effect.
8. If the runner itself is killed, the next one ends the jobs that are left, with the reason ``runner_lost``.
9. A job that uses more memory than its limit is ended with all its processes, with the reason ``memory_limit``. No
   other job is.
10. The offset of a byte in a log never changes, whatever the cap drops.

Import from ``p2p.runner.client``. This module imports nothing, as every node pays for the daemon's memory.
Read next: ``protocol.py`` for the messages, ``supervisor.py`` for the life of an attempt.
"""
