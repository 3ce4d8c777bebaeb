"""Pauses processes of a job in a way that no parent, trap or terminal can see. SIGSTOP and SIGCONT are not used.

    node ── Unix socket ── `holder`, in the runner or in a container's init ── `tracer` ── the job's threads

The `tracer` stops threads with ptrace(2), which Yama permits only to their ancestors. A pause lasts as long as its
connection and its tracing thread, so it ends when either side dies. `restarts` repeats the system calls that a stop
would make fail, and `writes` continues those that it has cut short. `alarm` wakes a holder that was suspended, and
`server` accepts the connections.

`freezer` pauses processes that are in a job's cgroup. It runs in the node, because it needs no ancestor.

`p2p.snapshots.pausing` is the node's side.
"""
