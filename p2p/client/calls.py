"""Serializes function calls for a job, where `run_calls` runs them, and deserializes their outcomes.

Small calls are part of the job itself. Larger ones go into a folder that all jobs of a map share, which contains each
function and each large argument once, however many calls use it.
"""

from __future__ import annotations

import base64
import io
import json
import marshal
import os
import pickle
import posixpath
import sys
import zlib
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple, TypeVar

import cloudpickle

from p2p.client.run_calls import FILES, FORMAT, NOT_RETURNED
from p2p.transfer.content import digest_of

T = TypeVar("T")
LARGE_BYTES = 64 << 10  # an argument of this size gets its own file
ROUNDS = 4  # short calls are spread over this many jobs per core
MOST_CHARS = 190_000  # of a job's standard input
MOST_TOGETHER = 2_000_000  # characters of standard input of all members of an array
# Only the node knows whether a setup creates an environment. `p2p-call` appends the script to run as $2.
_AFTER_SETUP = 'if [ -x "$0" ]; then exec "$0" "$2"; else exec {otherwise}; fi'


class Failed(Exception):
    """A call raised an exception that cannot be pickled, or its job finished without a result."""


class CallBroken(Failed, BrokenProcessPool):
    """A call's process crashed, or an executor could not unpickle a call or its result. Other calls are unaffected."""


class FilesNotReturned(Failed):
    """A call has returned, but the files that it wrote could not be put into the program's directory."""


class RemoteTraceback(Exception):
    """The ``__cause__`` of an exception that a call raised. Its text is the traceback in the job."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return f"\n{self.text}"


class Function(NamedTuple):
    """A pickled function. Calls that have the same `Function` object share one instance of it within a job."""

    name: str
    pickled: bytes

    @classmethod
    def of(cls, function: Callable[..., Any]) -> Function:
        return cls(name_of(function), dumps(function))


class PackedCall(NamedTuple):
    """A call that is already pickled, so that later changes to its arguments do not affect it."""

    function: Function
    arguments: list[bytes]
    named: dict[str, bytes]

    @classmethod
    def of(cls, function: Callable[..., Any], arguments: Sequence[Any], named: Mapping[str, Any]) -> PackedCall:
        return cls(
            Function.of(function), [*map(dumps, arguments)], {name: dumps(argument) for name, argument in named.items()}
        )


def name_of(function: Callable[..., Any]) -> str:
    """The default name of a job that calls the function."""
    while hasattr(function, "func"):  # functools.partial
        function = function.func
    name = str(getattr(function, "__name__", type(function).__name__))
    return "".join(char if char.isprintable() else "?" for char in name)[:200] or "?"


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Keeps the file names of code for tracebacks. cloudpickle 3.1.3 replaces them with ``<dynamic-code>``."""

    def reducer_override(self, value: Any) -> Any:
        return (marshal.loads, (marshal.dumps(value),)) if type(value) is CodeType else super().reducer_override(value)


def dumps(value: Any) -> bytes:
    """Pickles a value. Definitions from a notebook or script are pickled by value."""
    _Pickler(file := io.BytesIO()).dump(value)
    return file.getvalue()


class Packed(NamedTuple):
    """The standard input of the jobs, and the `files` of their folder by name (none if the input has everything)."""

    stdin: str
    files: dict[str, bytes]


def split(calls: Sequence[T], jobs: int) -> list[Sequence[T]]:
    """Divides the calls, in order, into `jobs` parts of nearly equal length."""
    return [calls[n * len(calls) // jobs : (n + 1) * len(calls) // jobs] for n in range(jobs)]


def packed(
    members: Sequence[Sequence[PackedCall]], paths: Sequence[str], files: Mapping[str, Any] | None = None
) -> Packed:
    """Packs the calls of each member of an array, or of a single job. `paths` are the result of `import_paths`, and
    `files` that of `watch_settings`."""
    functions = {id(call.function): call.function.pickled for calls in members for call in calls}
    numbers = {key: number for number, key in enumerate(functions)}
    rows = [[(numbers[id(call.function)], call.arguments, call.named) for call in calls] for calls in members]
    head = {
        "format": 1 if files is None else FORMAT,
        "python": sys.version_info[:2],
        "paths": list(paths),
        "functions": list(functions.values()),
        "members": rows,
        **({} if files is None else {FILES: files}),
    }
    if _size(head) < MOST_TOGETHER:
        text = _text(head)
        if len(text) <= MOST_CHARS and len(text) * len(members) <= MOST_TOGETHER:
            return Packed(text, {})
    return _in_files(head)


def _size(head: Mapping[str, Any]) -> int:
    rows = (call for calls in head["members"] for call in calls)
    return sum(map(len, head["functions"])) + sum(
        sum(map(len, arguments)) + sum(map(len, named.values())) for _, arguments, named in rows
    )


def _text(head: Mapping[str, Any]) -> str:
    return base64.b64encode(zlib.compress(pickle.dumps(head), 1)).decode()


def _in_files(head: Mapping[str, Any]) -> Packed:
    files: dict[str, bytes] = {}

    def as_file(pickled: bytes) -> str:
        name = digest_of(pickled).hex()
        files[name] = pickled
        return name

    def piece(pickled: bytes) -> bytes | str:
        return pickled if len(pickled) < LARGE_BYTES else as_file(pickled)

    for index, calls in enumerate(head["members"]):
        rows = [
            (
                function,
                [piece(argument) for argument in arguments],
                {name: piece(argument) for name, argument in named.items()},
            )
            for function, arguments, named in calls
        ]
        files[f"member-{index}"] = pickle.dumps(rows)
    functions = [as_file(pickled) for pickled in head["functions"]]
    return Packed(_text({**head, "functions": functions, "members": None}), files)


def import_paths(top: Path, start: Path) -> list[str]:
    """The entries of `sys.path` that are inside the working directory `top`, relative to `start`, where the job starts.
    Both paths are resolved."""
    paths = (Path(entry or os.curdir).resolve() for entry in sys.path)
    inside = (path for path in paths if path.is_relative_to(top) and "site-packages" not in path.parts)
    return [Path(os.path.relpath(path, start)).as_posix() for path in inside if path != start]


def outcomes_of(result: Any, file: Callable[[str], bytes]) -> list[dict[str, Any]]:
    """The outcome of each call of a job, from the job's `result`. `file` downloads one of the job's output files."""
    if isinstance(result, dict):
        if set(result) == {"file"}:
            loaded: list[dict[str, Any]] = pickle.loads(file(result["file"]))  # noqa: S301 - our own job wrote it
            return loaded
        if set(result) == {"calls"}:
            return list(result["calls"])
        if "returned" in result or "pickled" in result:
            return [result]
    raise Failed(f"the result of the job is not the outcome of function calls: {json.dumps(result)[:200]}")


def value_of(outcome: Mapping[str, Any], *, as_pool: bool = False) -> Any:
    """Returns the value of a call or raises its exception, with the traceback as the cause. With `as_pool`, a failure
    to unpickle the call or its value raises `CallBroken`, which is what users of `ProcessPoolExecutor` expect."""
    pickled = outcome.get("pickled", b"")
    raw = zlib.decompress(base64.b64decode(pickled)) if isinstance(pickled, str) else pickled
    if "crashed" in outcome:
        raise CallBroken(outcome["raised"])
    if as_pool and "not_loaded" in outcome:
        raise CallBroken(f"cannot unpickle the call: {outcome['raised']}") from RemoteTraceback(outcome["traceback"])
    try:
        value: Any = pickle.loads(raw) if raw else outcome.get("returned")  # noqa: S301 - our own job wrote it
    except BaseException as error:
        if as_pool:
            raise CallBroken(f"cannot unpickle the result: {error!r}") from error
        raise
    problem = NOT_RETURNED in outcome and f"the call's files have not come back: {outcome[NOT_RETURNED]}"
    if "raised" in outcome:
        raised = value if raw else Failed(outcome["raised"])
        if problem:
            raised.add_note(problem)
        raise raised from RemoteTraceback(outcome["traceback"])
    if problem:
        raise FilesNotReturned(problem)
    return value


def python_command(job: Mapping[str, Any], cwd: str) -> list[str]:
    """The Python that runs the calls of a job with these fields, unless the program names one with
    ``Client(python=...)``. The job starts in the subdirectory `cwd` of its working directory."""
    if job.get("environment"):
        return ["python"]  # the node activates the environment
    if job.get("setup"):
        own = posixpath.join(*[".."] * len([*filter(None, cwd.split("/"))]), ".venv/bin/python")
        if job.get("image"):
            return ["sh", "-c", _AFTER_SETUP.format(otherwise='"$1" "$2"'), own, "python"]
        return ["sh", "-c", _AFTER_SETUP.format(otherwise='p2p-call "$1"'), own, sys.executable]
    return ["python" if job.get("image") else sys.executable]
