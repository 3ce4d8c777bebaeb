"""A seccomp filter (seccomp(2)) for what a version of Landlock leaves open. Each rule says what it closes."""

from __future__ import annotations

import ctypes
import errno
import os
import struct

from p2p.runner.confinement import landlock
from p2p.runner.confinement.kernel import MACHINE, NUMBERS, call

_ARCHITECTURES = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}  # <linux/audit.h>
_X32 = 0x40000000
_LOAD, _AND, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x35, 0x06  # <linux/bpf_common.h>
_ALLOW, _FAIL = 0x7FFF0000, 0x00050000  # <linux/seccomp.h>
_FORBID, _HIDE = _FAIL | errno.EPERM, _FAIL | errno.ENOSYS
_SPECULATE = 4  # without it, kernels before 5.16 slow a filtered process down
_TIOCSTI, _ALL_BITS, _NO_GROUP = 0x5412, 0xFFFFFFFF, 65534


def install(program: bytes) -> None:
    """Raises OSError."""
    buffer = ctypes.create_string_buffer(program)
    header = struct.pack("HP", len(program) // 8, ctypes.addressof(buffer))
    call("seccomp", 1, _SPECULATE, header)


def compiled(abi: int, *, is_enclosed: bool, hides_groups: bool) -> bytes:
    """`is_enclosed`: the process sees no file that is closed to it, so no rule has to protect one. `hides_groups`: its
    user namespace shows all other groups as one."""
    # The calls of 32-bit programs have other numbers, and would pass every rule.
    program = _op(_LOAD, 4) + _op(_IF_EQUAL, _ARCHITECTURES[MACHINE], 1, 0) + _op(_RETURN, _HIDE)
    program += _op(_LOAD, 0) + _op(_IF_AT_LEAST, _X32, 0, 1) + _op(_RETURN, _HIDE)
    for name, steps in (_rules(abi, is_enclosed) | (_keeping_groups() if hides_groups else {})).items():
        if name in NUMBERS:
            program += _op(_IF_EQUAL, NUMBERS[name], 0, len(steps) // 8) + steps
    return program + _op(_RETURN, _ALLOW)


def _rules(abi: int, is_enclosed: bool) -> dict[str, bytes]:
    allow, hide = _op(_RETURN, _ALLOW), _op(_RETURN, _HIDE)
    # The keyrings of the Unix user may have its Kerberos tickets.
    rules = dict.fromkeys(("keyctl", "add_key", "request_key"), hide)
    # Typing into a terminal of that user.
    rules["ioctl"] = _if(1, _ALL_BITS, _TIOCSTI, _FORBID) + allow
    # Setting the limits of another process, which can kill it or mark it as confined. Pid 0 is its own.
    is_reading = _op(_LOAD, 32) + _op(_IF_EQUAL, 0, 0, 3) + _op(_LOAD, 36) + _op(_IF_EQUAL, 0, 0, 1) + allow
    rules["prlimit64"] = _if(0, _ALL_BITS, 0, _ALLOW) + is_reading + _op(_RETURN, _FORBID)
    if is_enclosed:
        return rules
    if abi < landlock.DEVICE_CONTROL:  # Landlock does not check an open for neither reading nor writing
        for name, flags in (("open", 1), ("openat", 2)):
            truncates = _if(flags, os.O_ACCMODE | os.O_TRUNC, os.O_TRUNC, _FORBID) * (abi < landlock.TRUNCATION)
            rules[name] = _if(flags, os.O_ACCMODE, os.O_ACCMODE, _FORBID) + truncates + allow
        rules["openat2"] = rules["io_uring_setup"] = hide  # a filter cannot read their arguments
    if abi < landlock.TRUNCATION:
        rules["truncate"] = _op(_RETURN, _FORBID)
    return rules


def _keeping_groups() -> dict[str, bytes]:
    """A change to that one group succeeds without effect. The process seems to be in it, so ``rsync -a`` would fail."""
    rules, allow = {}, _op(_RETURN, _ALLOW)
    for name, owner in (("chown", 1), ("fchown", 1), ("lchown", 1), ("fchownat", 2)):
        keeps_owner = _op(_LOAD, 16 + 8 * owner) + _op(_IF_EQUAL, _ALL_BITS, 2, 0) + _op(_IF_EQUAL, os.geteuid(), 1, 0)
        rules[name] = (
            keeps_owner + allow + _if(owner + 1, _ALL_BITS, _NO_GROUP, _FAIL) + allow
        )  # with the error number 0
    return rules


def _if(argument: int, mask: int, value: int, action: int) -> bytes:
    """Returns `action` if these bits in the lower half of an argument have this value."""
    return _op(_LOAD, 16 + 8 * argument) + _op(_AND, mask) + _op(_IF_EQUAL, value, 0, 1) + _op(_RETURN, action)


def _op(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
    return struct.pack("HBBI", code, if_true, if_false, value)
