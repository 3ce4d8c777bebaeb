"""Starts a command in a new session and adopts its orphans, as the runner does.

It writes the command's pid and then its exit code to its standard output, and exits when no descendant is left.
"""

import ctypes
import os
import sys
from contextlib import suppress

SET_CHILD_SUBREAPER = 36


def main():
    ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    output_to_errors = [(os.POSIX_SPAWN_DUP2, 2, 1)]
    command = os.posix_spawnp(sys.argv[1], sys.argv[1:], os.environ, file_actions=output_to_errors, setsid=True)
    print(command, flush=True)
    with suppress(ChildProcessError):
        while True:
            pid, status = os.wait()
            if pid == command:
                print(os.waitstatus_to_exitcode(status), flush=True)


if __name__ == "__main__":
    main()
