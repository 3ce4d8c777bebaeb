"""``posix_spawn`` without Python's lock.

Who calls ``posix_spawn`` sleeps until the child has begun its program. That is most of what a start takes, and
`os.posix_spawn` keeps the interpreter's lock meanwhile, so that no other thread gets on. ``ctypes`` lets go of it.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
from array import array
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import accumulate

from p2p.runner.environment import NOTHING, Added, entries, layers

# <spawn.h>, the same in glibc and musl.
_SETSIGDEF, _SETSIGMASK, _SETSID = 0x04, 0x08, 0x80
LOG_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW
_Structure = ctypes.c_uint64 * 64  # more than any of them has

_spawn = ctypes.CDLL(None).posix_spawn
_quick = ctypes.PyDLL(None)  # for calls that never wait: they keep the lock
_init, _destroy = _quick.posix_spawn_file_actions_init, _quick.posix_spawn_file_actions_destroy
_add_dup2, _add_open = _quick.posix_spawn_file_actions_adddup2, _quick.posix_spawn_file_actions_addopen
_add_chdir = getattr(_quick, "posix_spawn_file_actions_addchdir_np", None)  # glibc has it since 2.29
_working_directory = threading.Lock()
_NULL = array("Q", [0])


def _attributes() -> ctypes.Array[ctypes.c_uint64]:
    """A session of its own, default signal dispositions, no signal blocked."""
    attributes, every, none = _Structure(), _Structure(), _Structure()
    _quick.posix_spawnattr_init(attributes)
    _quick.sigfillset(every)
    _quick.sigemptyset(none)
    # Of a signal that is not named, glibc's child first asks how it is handled: two system calls instead of one.
    _quick.posix_spawnattr_setsigdefault(attributes, every)
    _quick.posix_spawnattr_setsigmask(attributes, none)
    if _quick.posix_spawnattr_setflags(attributes, ctypes.c_short(_SETSIGDEF | _SETSIGMASK | _SETSID)) != 0:
        raise OSError("the C library cannot start a job in its own session: glibc 2.26 or newer is required")
    return attributes


_ATTRIBUTES = _attributes()


class Process:
    """A process that is about to begin, in a session of its own. It reads from `null`, and opens the two `logs` itself:
    whatever the runner has open, every child has to copy and to close. Without any it writes to `null`. Raises
    ValueError for text that cannot be passed on."""

    __slots__ = ("_actions", "_directory", "_pointers", "_shared", "_strings")

    def __init__(
        self, argv: Sequence[str], env: Mapping[str, str], null: int, logs: Sequence[str], directory: str
    ) -> None:
        shared, own = layers(env)
        self._directory, self._shared = directory, _Shared.of(shared)
        self._actions = _Actions(null, directory, *logs) if logs else _actions_without_logs(null, directory)
        # One array has both lists: the arguments, a null pointer, the environment, another one.
        if type(own) is Added:
            self._strings, inherited = _Strings(_joined(argv) + os.fsencode(own.text) + b"\0"), self._shared.all
        else:
            self._strings, inherited = _Strings(_joined([*argv, *entries(own)])), self._shared.without(own)
        addresses = self._strings.addresses
        addresses[len(argv) : len(argv)] = _NULL + inherited
        first, _ = addresses.buffer_info()
        self._pointers = (ctypes.c_void_p(first), ctypes.c_void_p(first + (len(argv) + 1) * addresses.itemsize))

    def begin(self, program: str) -> int:
        """The pid. To be called once, on any thread. Raises OSError if a log cannot be opened, the directory not be
        entered, or the program not be run."""
        if _add_chdir is not None:
            return self._begin(program)
        with inside(self._directory):
            return self._begin(program)

    def _begin(self, program: str) -> int:
        pid, actions = ctypes.c_int(), self._actions.structure
        _check(_spawn(ctypes.byref(pid), os.fsencode(program), actions, _ATTRIBUTES, *self._pointers))
        return pid.value


class _Actions:
    """What a child does before it begins its program. Any number of them may use it."""

    __slots__ = ("structure",)

    def __init__(self, null: int, directory: str, *logs: str) -> None:
        self.structure = structure = _Structure()
        _init(structure)
        place, *paths, _ = _joined([directory, *logs]).split(b"\0")
        for number in (0,) if paths else (0, 1, 2):
            _check(_add_dup2(structure, null, number))
        for number, path in enumerate(paths, 1):
            _check(_add_open(structure, number, path, LOG_FLAGS, 0o666))
        if _add_chdir is not None:
            _check(_add_chdir(structure, place))

    def __del__(self) -> None:
        _destroy(self.structure)


_actions_without_logs = lru_cache(maxsize=8)(_Actions)


def _check(code: int) -> None:
    if code:
        raise OSError(code, os.strerror(code))


def _joined(texts: Sequence[str]) -> bytes:
    """Each with a NUL behind it."""
    joined = os.fsencode("\0".join([*texts, ""]))
    if joined.count(0) != len(texts):
        raise ValueError("embedded null byte")
    return joined


class _Strings:
    """An array of C's strings that ends with a null pointer."""

    __slots__ = ("_characters", "addresses")

    def __init__(self, joined: bytes) -> None:
        self._characters = array("B", joined)
        first, _ = self._characters.buffer_info()
        sizes = [len(text) + 1 for text in joined.split(b"\0")[:-1]]
        self.addresses = array("Q", list(accumulate(sizes, initial=first)))
        self.addresses[-1] = 0


class _Shared:
    """The shared layer of environments as C has it."""

    __slots__ = ("_env", "_strings", "all")
    _newest: _Shared

    def __init__(self, env: Mapping[str, str]) -> None:
        self._env, self._strings = env, _Strings(_joined(entries(env)))
        self.all = self._strings.addresses[:-1]

    @classmethod
    def of(cls, env: Mapping[str, str]) -> _Shared:
        newest = cls._newest
        if newest._env is not env:
            newest = cls._newest = cls(env)
        return newest

    def without(self, own: Mapping[str, str]) -> array[int]:
        """The addresses of the variables that a process does not set itself."""
        if self._env.keys().isdisjoint(own):
            return self.all
        return array("Q", [at for name, at in zip(self._env, self.all, strict=True) if name not in own])


_Shared._newest = _Shared(NOTHING)


@contextlib.contextmanager
def inside(directory: str | bytes) -> Iterator[None]:
    """Makes this the working directory of the whole process for a moment. Every other path in it is absolute. Raises
    OSError or ValueError if the directory cannot be entered."""
    with _working_directory:
        home = os.open(".", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.chdir(directory)
            yield
        finally:
            os.fchdir(home)
            os.close(home)
