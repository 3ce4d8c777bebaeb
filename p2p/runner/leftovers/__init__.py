"""Decides how long to wait for the processes that are left when a job's main process has exited with code 0.

In a shell, a program that was started with ``&`` would simply finish. A server or a monitor never does, so the wait is
limited. `watch` observes the processes, with the help of `files` and `timers`, and says when to stop them. It leaves a
`record` of those that were still working, from which the node decides whether the job has failed
(`p2p.worker.lifecycle.results`).

The watch runs in the process that inherits the leftovers: the runner, a container's init, or the program that runs a
batch script. A job that leaves no process never gets one.
"""
