"""Pauses processes of a job in a way that no parent, trap or terminal can see. SIGSTOP and SIGCONT are not used.

    node ── Unix socket ── `holder`, in the runner or in a container's init ── `tracer` ── the job's threads

The `tracer` stops threads with ptrace(2), which Yama permits only to their ancestors. A pause lasts as long as its
connection and its tracing thread, so it ends when either side dies. `restarts` repeats the system calls that a stop
would make fail. `freezer` pauses the processes of a job that has a cgroup.

`p2p.worker.snapshots.pausing` is the node's side.
"""
