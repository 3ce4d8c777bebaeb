"""Landlock rules (landlock(7)), with all that a version of its ABI can restrict, except the network.

Every version also keeps a process from tracing, and from reading the memory, variables and open files of, any process
outside its *domain*, which consists of the restricted process and its descendants.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable

from p2p.runner.confinement.kernel import NUMBERS, call

# The versions that add something, with Linux 5.19, 6.2, 6.10, 6.12 and 7.1. Version 1 came with 5.13.
RENAMES, TRUNCATION, DEVICE_CONTROL, SCOPES, SOCKET_PATHS = 2, 3, 5, 6, 9

_EXECUTE, _WRITE_FILE, _READ_FILE, LIST = 1, 2, 4, 8
_MAKE_DEVICES = 1 << 6 | 1 << 11
_REFER, _TRUNCATE, _IOCTL, CONNECT = 1 << 13, 1 << 14, 1 << 15, 1 << 16
_OF_FIRST_VERSION = _REFER - 1
_ADDED = ((RENAMES, _REFER), (TRUNCATION, _TRUNCATE), (DEVICE_CONTROL, _IOCTL), (SOCKET_PATHS, CONNECT))
_OF_FILES = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE | _IOCTL | CONNECT
_SIGNALS_AND_ABSTRACT_SOCKETS = 3

READ = _EXECUTE | _READ_FILE | LIST
DEVICE = READ | _WRITE_FILE | _TRUNCATE | _IOCTL
WRITE = DEVICE | _REFER | (_OF_FIRST_VERSION & ~_MAKE_DEVICES)


def version() -> int:
    """The newest that works: some kernels of RHEL 9 report 6, and reject its scopes. Raises OSError if none does."""
    if not NUMBERS:
        raise OSError(0, f"the system calls of {os.uname().machine} are not known")
    abi = call("landlock_create_ruleset", 0, 0, 1)
    while True:
        try:
            os.close(_new_ruleset(abi))
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.E2BIG) or abi == 1:
                raise
            abi -= 1
        else:
            return abi


def restrict(abi: int, rules: Iterable[tuple[int, Iterable[str]]]) -> None:
    """Allows this thread only these rights at these paths. It must have ``no_new_privs``. Raises OSError."""
    handled, ruleset = _handled(abi), _new_ruleset(abi)
    for rights, paths in rules:
        for path in paths if rights & handled else ():
            _allow(ruleset, path, rights & handled)
    call("landlock_restrict_self", ruleset, 0)
    os.close(ruleset)


def _handled(abi: int) -> int:
    return _OF_FIRST_VERSION | sum(right for since, right in _ADDED if abi >= since)


def _new_ruleset(abi: int) -> int:
    scoped = _SIGNALS_AND_ABSTRACT_SOCKETS if abi >= SCOPES else 0
    attributes = _handled(abi).to_bytes(16, "little") + scoped.to_bytes(8, "little")
    return call("landlock_create_ruleset", attributes, len(attributes), 0)


def _allow(ruleset: int, path: str, rights: int) -> None:
    try:
        handle = os.open(path, os.O_PATH)
    except OSError:
        return  # it stays closed
    if not stat.S_ISDIR(os.fstat(handle).st_mode):
        rights &= _OF_FILES
    call("landlock_add_rule", ruleset, 1, rights.to_bytes(8, "little") + handle.to_bytes(4, "little"), 0)
    os.close(handle)
