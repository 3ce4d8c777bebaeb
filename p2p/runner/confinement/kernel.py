"""System calls by name, and the privileges of a thread."""

from __future__ import annotations

import ctypes
import os

MACHINE = os.uname().machine
_NEWER = {  # the same on all architectures
    "io_uring_setup": 425, "close_range": 436, "openat2": 437, "mount_setattr": 442, "landlock_create_ruleset": 444,
    "landlock_add_rule": 445, "landlock_restrict_self": 446,
}  # fmt: skip
_OLDER = {
    "x86_64": {
        "open": 2, "ioctl": 16, "truncate": 76, "chown": 92, "fchown": 93, "lchown": 94, "capget": 125, "capset": 126,
        "pivot_root": 155, "prctl": 157, "mount": 165, "umount2": 166, "add_key": 248, "request_key": 249,
        "keyctl": 250, "openat": 257, "fchownat": 260, "unshare": 272, "prlimit64": 302, "seccomp": 317,
        "memfd_create": 319,
    },
    "aarch64": {
        "ioctl": 29, "umount2": 39, "mount": 40, "pivot_root": 41, "truncate": 45, "fchownat": 54, "fchown": 55,
        "openat": 56, "capget": 90, "capset": 91, "unshare": 97, "prctl": 167, "add_key": 217, "request_key": 218,
        "keyctl": 219, "prlimit64": 261, "seccomp": 277, "memfd_create": 279,
    },
}  # fmt: skip
NUMBERS = _NEWER | _OLDER[MACHINE] if MACHINE in _OLDER else {}
_CAPABILITIES_V3 = (0x20080522).to_bytes(8, "little")  # with the pid 0, which means this thread
IPC_LOCK = 1 << 14

_syscall = ctypes.CDLL(None, use_errno=True).syscall
_syscall.restype = ctypes.c_long


def call(name: str, *arguments: int | bytes) -> int:
    """Bytes are passed by address. Raises OSError."""
    words = [argument if isinstance(argument, bytes) else ctypes.c_long(argument) for argument in arguments]
    result: int = _syscall(NUMBERS[name], *words)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{name}: {os.strerror(code)}")
    return result


def drop_capabilities() -> None:
    """Of this thread. With ``no_new_privs``, not even root regains them by executing a program.

    It keeps ``CAP_IPC_LOCK``, without which InfiniBand fails where the limit of locked memory is low, as in a Pod.
    That has no effect in a user namespace."""
    sets = (ctypes.c_uint32 * 6)()  # the effective, permitted and inheritable ones, for 32 capabilities at a time
    call("capget", _CAPABILITIES_V3, ctypes.addressof(sets))
    sets[:] = [*(bits & IPC_LOCK for bits in sets[:3]), 0, 0, 0]
    call("capset", _CAPABILITIES_V3, ctypes.addressof(sets))
