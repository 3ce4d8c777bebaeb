"""Starts a command, and waits for it in ``epoll_wait`` as a C program that does not retry after EINTR.

Every kind of pause interrupts that call, so this launcher survives only if the node leaves it alone.
"""

import ctypes
import os
import select
import sys
import time
from pathlib import Path


def start(command):
    """The command starts once this process sleeps, so the node cannot see this one run."""
    status = Path(f"/proc/{os.getpid()}/stat")
    if child := os.fork():
        return child
    while status.read_text().rpartition(")")[2].split()[0] != "S":
        time.sleep(0.001)
    return os.execvp(command[0], command)


def main():
    libc, events, poller = ctypes.CDLL(None, use_errno=True), ctypes.create_string_buffer(64), select.epoll()
    reading, writing = os.pipe()  # it closes when all of the command's processes have exited
    os.set_inheritable(writing, True)
    poller.register(reading, select.EPOLLIN)
    child = start(sys.argv[1:])
    os.close(writing)
    if libc.epoll_wait(poller.fileno(), events, 1, -1) < 0:
        sys.exit(f"epoll_wait: {os.strerror(ctypes.get_errno())}")
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    sys.exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    main()
