"""Calls ``posix_spawn`` with the GIL released.

The caller of ``posix_spawn`` blocks until the child has called ``exec``, which is most of the time that a start takes.
`os.posix_spawn` holds the GIL meanwhile, so one hung disk would stop every thread. ``ctypes`` releases it.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

from p2p.runner.environment import AddedVariables, entries, layers

# <spawn.h>, the same in glibc and musl.
_SETSIGDEF, _SETSIGMASK, _SETSID = 0x04, 0x08, 0x80
LOG_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW
_Structure = ctypes.c_uint64 * 64  # larger than any of the opaque C structures

_spawn = ctypes.CDLL(None).posix_spawn
_quick = ctypes.PyDLL(None)  # for calls that never block: they keep the GIL
_init, _destroy = _quick.posix_spawn_file_actions_init, _quick.posix_spawn_file_actions_destroy
_add_dup2, _add_open = _quick.posix_spawn_file_actions_adddup2, _quick.posix_spawn_file_actions_addopen
_add_chdir = getattr(_quick, "posix_spawn_file_actions_addchdir_np", None)  # glibc has it since 2.29
_working_directory = threading.Lock()


def _attributes() -> ctypes.Array[ctypes.c_uint64]:
    """A session of its own, default signal dispositions, no signal blocked."""
    attributes, every, none = _Structure(), _Structure(), _Structure()
    _quick.posix_spawnattr_init(attributes)
    _quick.sigfillset(every)
    _quick.sigemptyset(none)
    # For a signal that is not listed, glibc's child first queries its disposition, which costs another system call.
    _quick.posix_spawnattr_setsigdefault(attributes, every)
    _quick.posix_spawnattr_setsigmask(attributes, none)
    if _quick.posix_spawnattr_setflags(attributes, ctypes.c_short(_SETSIGDEF | _SETSIGMASK | _SETSID)) != 0:
        raise OSError("the C library cannot start a job in its own session: glibc 2.26 or newer is required")
    return attributes


_ATTRIBUTES = _attributes()


class PreparedProcess:
    """A process that is ready to start in a new session. Its stdin is `stdin` or `null`. The child opens the two
    `logs` itself, because every child has to copy and close whatever the runner has open. Without logs it writes to
    the two `pipes` of `begin`, or else to `null`. Raises ValueError for a string that cannot be passed to a process."""

    __slots__ = ("_actions", "_argv", "_directory", "_env", "_shared")

    def __init__(
        self,
        argv: Sequence[str],
        env: Mapping[str, str],
        null: int,
        logs: Sequence[str],
        directory: str,
        stdin: int | None = None,
    ) -> None:
        self._actions = actions = _Structure()
        _init(actions)
        place, *paths = _encoded([directory, *logs])
        for number in (0,) if paths else (0, 1, 2):
            _check(_add_dup2(actions, null if number or stdin is None else stdin, number))
        for number, path in enumerate(paths, 1):
            _check(_add_open(actions, number, path, LOG_FLAGS, 0o666))
        if _add_chdir is not None:
            _check(_add_chdir(actions, place))
        shared, own = layers(env)
        if type(own) is AddedVariables:
            self._shared = _shared_array(tuple(shared), tuple(shared.values()))  # owns the strings of that layer
            self._env = _extended(self._shared, os.fsencode(own.text).split(b"\0"))
        else:
            self._env = _c_array(entries({**shared, **own}))
        self._argv, self._directory = _c_array(argv), directory

    def __del__(self) -> None:
        _destroy(self._actions)

    def begin(self, program: str, pipes: Sequence[int] = ()) -> int:
        """Starts the process and returns its pid. Any thread may call it, once. Raises OSError if a log cannot be
        opened, the directory cannot be entered, or the program cannot be run."""
        for number, pipe in enumerate(pipes, 1):
            _check(_add_dup2(self._actions, pipe, number))
        pid = ctypes.c_int()
        with inside(self._directory) if _add_chdir is None else contextlib.nullcontext():
            _check(_spawn(ctypes.byref(pid), os.fsencode(program), self._actions, _ATTRIBUTES, self._argv, self._env))
        return pid.value


def _check(code: int) -> None:
    if code:
        raise OSError(code, os.strerror(code))


def _encoded(texts: Sequence[str]) -> list[bytes]:
    """The strings in the file system's encoding. One call of `os.fsencode` for all is much cheaper than one each."""
    encoded = os.fsencode("\0".join([*texts, ""])).split(b"\0")[:-1]
    if len(encoded) != len(texts):
        raise ValueError("embedded null byte")
    return encoded


def _c_array(texts: Sequence[str]) -> ctypes.Array[ctypes.c_char_p]:
    return (ctypes.c_char_p * (len(texts) + 1))(*_encoded(texts))


@lru_cache(maxsize=4)
def _shared_array(names: tuple[str, ...], values: tuple[str, ...]) -> ctypes.Array[ctypes.c_char_p]:
    return _c_array(entries(dict(zip(names, values, strict=True))))


def _extended(first: ctypes.Array[ctypes.c_char_p], more: Sequence[bytes]) -> ctypes.Array[ctypes.c_char_p]:
    """The result points to the strings of `first`, which must outlive it."""
    pointers = bytes(first) + bytes(len(more) * ctypes.sizeof(ctypes.c_char_p))
    array = (ctypes.c_char_p * (len(first) + len(more))).from_buffer_copy(pointers)
    array[len(first) - 1 : -1] = list(more)
    return array


@contextlib.contextmanager
def inside(directory: str | bytes) -> Iterator[None]:
    """Temporarily changes the whole process's working directory, so other threads must use absolute paths."""
    with _working_directory:
        home = os.open(".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.chdir(directory)
            yield
        finally:
            os.fchdir(home)
            os.close(home)
