"""The programs that let a person work inside a running job. See docs/internals/interactive.md.

For each connection, the job's node starts one process inside the job, as inetd does: `command` for ``p2pctl jobs exec``
and ``p2pctl jobs shell``, or `ssh_server`. `entry` has what they share, and `process` runs a command for them.
`protocol` describes the messages between `command` and its client.

This module imports nothing, because clients on any operating system import `protocol`.
"""
