"""Runs a command as if on Linux 4.4: every system call that was added later fails, in all its descendants too.

    python -m tests.support.platforms.old_kernel ENOSYS COMMAND...    # an old kernel, or gVisor
    python -m tests.support.platforms.old_kernel EPERM COMMAND...     # the seccomp profile of an old Docker

It installs a seccomp filter, which needs no root.
"""

from __future__ import annotations

import ctypes
import errno
import os
import platform
import struct
import sys

# The number of copy_file_range (Linux 4.5). Later system calls have higher numbers.
FIRST_MISSING = {"x86_64": 326, "aarch64": 285}.get(platform.machine())
_CLONE3 = 435  # glibc falls back to clone only after ENOSYS, so Docker returns that too
_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_AT_LEAST, _RETURN = 0x20, 0x15, 0x35, 0x06  # <linux/bpf_common.h>
_ALLOW, _FAIL = 0x7FFF0000, 0x00050000  # <linux/seccomp.h>
_PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS, _SECCOMP_MODE_FILTER = 22, 38, 2


def command(error: str) -> list[str]:
    """The prefix that runs a command with this error for newer system calls."""
    if FIRST_MISSING is None:
        import pytest  # not at the top: every filtered command would import it

        pytest.skip(f"the system call numbers of {platform.machine()} are not known")
    return [sys.executable, "-I", __file__, error]


def install_filter(code: int) -> None:
    instructions = [
        (_LOAD, 0, 0, 0),
        (_JUMP_IF_EQUAL, 0, 1, _CLONE3),
        (_RETURN, 0, 0, _FAIL | errno.ENOSYS),
        (_JUMP_IF_AT_LEAST, 0, 1, FIRST_MISSING),
        (_RETURN, 0, 0, _FAIL | code),
        (_RETURN, 0, 0, _ALLOW),
    ]
    compiled = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(compiled))
    prctl, zero = ctypes.CDLL(None, use_errno=True).prctl, ctypes.c_ulong(0)
    if prctl(_PR_SET_NO_NEW_PRIVS, 1, zero, zero, zero) or prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program):
        raise OSError(ctypes.get_errno(), "seccomp")


if __name__ == "__main__":
    install_filter(getattr(errno, sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])
