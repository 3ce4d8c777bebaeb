"""The door of a confined job: an idle shell in its Landlock domain, which starts further processes there.

No process can join a domain, and one in another domain could neither see nor signal the job's processes. The door has
none of the job's variables and belongs to no attempt. It exits when its `link` closes. What it starts is adopted by the
runner like any other orphan of the job.
"""

from __future__ import annotations

import errno
import os

from p2p.runner.linux.posix_spawn import PreparedProcess

NAME = "p2p-door"
_SCRIPT = f': {NAME}; exec 3<&0; while read -r line <&3; do eval "$line" <&3; done &'
SIGNATURE = f"sh -c : {NAME};"  # the start of its command line
# What the door runs for one request. It receives the new process's standard input, and a file with the rest.
# A job that runs as another user may have no access to its own log.
STARTER = """
import json, os, signal, socket
_, (stdin, order), _, _ = socket.recv_fds(socket.socket(fileno=0), 1, 2)
argv, env, log = json.loads(os.pread(order, os.fstat(order).st_size, 0))
if not os.fork():
    os.setsid()
    os.dup2(stdin, 0)
    if os.path.isfile(log) and os.access(log, os.W_OK):
        os.dup2(os.open(log, os.O_WRONLY | os.O_APPEND), 2)
    for descriptor in (3, stdin, order):
        os.close(descriptor)
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execve(argv[0], argv, env)
"""


def start(link: int) -> None:
    """Call it in the restricted process, before that becomes the job. The shell forks and exits, so that the job has no
    child that it does not know. Raises OSError."""
    env = {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}  # the node's Python may need it
    null = os.open(os.devnull, os.O_WRONLY)
    shell = PreparedProcess(["sh", "-c", _SCRIPT], env, null, (), "/", stdin=link).begin("/bin/sh")
    os.close(null)
    if os.waitpid(shell, 0)[1]:
        raise OSError(errno.ECHILD, "/bin/sh has failed")
