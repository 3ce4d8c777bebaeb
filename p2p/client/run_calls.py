"""Runs function calls in a job.

The node's command ``p2p-call`` starts this file in the submitter's Python, so it imports nothing from this project and
supports Python 3.8 and later.

Standard input contains the calls (see `p2p.client.calls`) or names the files that do. Their outcomes are written to
``result.json``, as readable JSON where possible, or to the output folder if they are large. A call that raises or
crashes does not stop the others, but the job fails. Outcomes are saved periodically, so that a retry can resume.
"""

from __future__ import annotations

import base64
import importlib.util
import io
import json
import math
import os
import pickle
import signal
import sys
import time
import traceback
import types
import zlib
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    Piece = bytes | str  # a function or an argument: a pickle, or the name of the file that contains it

FOLDER = ".p2p-call"  # in the job's working directory: calls that are too large for standard input
MAIN = ".p2p-main"  # in the job's directory: the pickles from which a spawned process rebuilds `__main__`
FORMAT = 2  # the version of what `p2p.client.calls` packs; calls whose files stay in the cluster need only 1
FILES = "files"  # in the head, the settings of `call_files`; in an outcome, the call's changes
NOT_RETURNED = "not_returned"  # in an outcome: why the call's files have not reached the program
LARGE = 64_000  # characters of result.json, which every voter stores
NOT_KEPT = {"calls_not_kept": True}  # the result of a worker whose outcomes are too large to keep
MOST_NUMBERS = 100  # that are repeated beside a pickled dictionary
SAVE_SECONDS = 10.0
RAISED, OTHER_PYTHON, NO_MODULE = 1, 3, 4  # exit codes; another node may have the right Python or the module
ENV = dict(os.environ)  # a call may change the environment


def main() -> int:
    head = pickle.loads(zlib.decompress(base64.b64decode(sys.stdin.buffer.read())))
    if head["format"] > FORMAT:
        print("these calls were made by a newer release than this node runs: upgrade the node", file=sys.stderr)
        return OTHER_PYTHON
    sys.path[:1] = [os.path.abspath(path) for path in (os.curdir, *head["paths"])]
    if tuple(head["python"]) != sys.version_info[:2]:
        ours, theirs = (".".join(map(str, version[:2])) for version in (sys.version_info, head["python"]))
        print(f"these calls were made by Python {theirs}, and {sys.executable} is {ours}", file=sys.stderr)
        return OTHER_PYTHON
    calls, outcomes = _Calls(head, int(ENV.get("P2P_ARRAY_INDEX", "0"))), _saved()
    todo = [number for number in range(len(calls)) if number >= len(outcomes) or "crashed" in outcomes[number]]
    if len(calls) == 1:
        outcomes = [calls.outcome(0)]
    else:
        while todo:
            todo = todo[_run_in_child(calls, todo, outcomes) :]
    publish(outcomes)
    with suppress(FileNotFoundError):
        os.remove(_in_job_dir(MAIN))
    return _exit_code(outcomes)


def _exit_code(outcomes: list[dict[str, Any]]) -> int:
    """After a crash, the job exits as the crashed process did, and its retry runs only the calls that crashed."""
    raised = [outcome for outcome in outcomes if "raised" in outcome]
    for code in (outcome["crashed"] for outcome in raised if "crashed" in outcome):
        _save(outcomes)
        return exit_like(code)
    if not raised:
        with suppress(FileNotFoundError):
            os.remove(_saved_path())  # otherwise it would be kept as the job's output
    return NO_MODULE if any(outcome["lacks_module"] for outcome in raised) else RAISED if raised else 0


def exit_like(code: int) -> int:
    """Dies of the signal `-code`, or returns the exit code of a failure."""
    if code < 0:
        with suppress(OSError):  # SIGKILL has no handler to reset
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    return code or RAISED


def _run_in_child(calls: _Calls, todo: list[int], outcomes: list[dict[str, Any]]) -> int:
    """Runs calls in a forked process until it crashes or all have run. Updates `outcomes` and returns how many ran."""
    path, count = _in_job_dir(".p2p-outcomes"), 0
    with open(path, "w+b") as journal:
        os.remove(path)
        signal.pthread_sigmask(signal.SIG_BLOCK, forwarded())  # until `_wait` has installed its handlers
        if (pid := os.fork()) == 0:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, forwarded())
            saved_at = time.monotonic()
            for number in todo:
                outcomes[number : number + 1] = [calls.outcome(number)]
                pickle.dump(outcomes[number], journal)
                journal.flush()
                if time.monotonic() - saved_at > SAVE_SECONDS:
                    _save(outcomes)
                    _write("progress.json", json.dumps({"done": len(outcomes), "total": len(calls)}))
                    saved_at = time.monotonic()
            sys.exit(0)
        code, was_signalled = _wait(pid)
        journal.seek(0)
        with suppress(EOFError, pickle.UnpicklingError):
            for number in todo:
                outcomes[number : number + 1] = [pickle.load(journal)]
                count += 1
    if count == len(todo):
        return count
    if was_signalled:  # the job is being stopped, so the call is not at fault
        _save(outcomes)
        sys.exit(exit_like(code))
    text = f"the call's process {f'was killed by signal {-code}' if code < 0 else f'exited with code {code}'}"
    print(text, file=sys.stderr, flush=True)
    outcomes[todo[count] : todo[count] + 1] = [
        {"raised": text, "traceback": text, "lacks_module": False, "crashed": code}
    ]
    return count + 1


def _wait(pid: int) -> tuple[int, bool]:
    """Waits for a child and forwards signals to it. Returns its exit code (negative for a signal), and whether this
    process received a signal that asks it to stop."""
    received = set()

    def forward(number: int, _: Any) -> None:
        received.add(number)
        with suppress(ProcessLookupError):
            os.kill(pid, number)

    handlers = {number: signal.signal(number, forward) for number in forwarded()}
    signal.pthread_sigmask(signal.SIG_UNBLOCK, handlers)
    _, status = os.waitpid(pid, 0)
    for number, handler in handlers.items():
        signal.signal(number, handler)
    code = -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
    return code, bool(received - {signal.SIGUSR1, signal.SIGUSR2})


def forwarded() -> set[signal.Signals]:
    """Not a constant, because the client imports this module on Windows, which lacks some of these signals."""
    return {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}


def _cloudpickle() -> Any:
    """This Python's cloudpickle, or the node's if this one is missing or too old to read the functions of version 3."""
    with suppress(ImportError):
        import cloudpickle

        if int(cloudpickle.__version__.partition(".")[0]) >= 3:
            return cloudpickle
    for name in [name for name in sys.modules if name.partition(".")[0] == "cloudpickle"]:
        del sys.modules[name]
    file = ENV["P2P_CLOUDPICKLE"]
    spec = importlib.util.spec_from_file_location(
        "cloudpickle", file, submodule_search_locations=[os.path.dirname(file)]
    )
    assert spec is not None
    module = sys.modules["cloudpickle"] = importlib.util.module_from_spec(spec)
    assert spec.loader is not None
    spec.loader.exec_module(module)
    return module


def _call_files(settings: dict[str, Any]) -> Any:
    """Loads the module beside this file, whose folder must not be in the calls' ``sys.path``."""
    file = os.path.join(os.path.dirname(os.path.abspath(__file__)), "call_files.py")
    spec = importlib.util.spec_from_file_location("p2p_call_files", file)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module.CallFiles(settings)


class _Calls:
    """The calls of this job. Each is (index of its function, positional arguments, keyword arguments)."""

    def __init__(self, head: dict[str, Any], index: int) -> None:
        self._folder = os.path.abspath(FOLDER)
        self._files = _call_files(head[FILES]) if FILES in head else None
        self._caller = Caller()
        self._functions: list[Piece] = head["functions"]
        self._calls: list[Any] = (
            head["members"][index] if head["members"] else load(self._path(f"member-{index}")).value
        )

    def __len__(self) -> int:
        return len(self._calls)

    def outcome(self, number: int) -> dict[str, Any]:
        if self._files is None:
            return self._call(number)
        self._files.start()
        outcome = self._call(number)
        try:
            changes = self._files.stash(number, is_last=number == len(self) - 1)
        except OSError as error:
            return {**outcome, NOT_RETURNED: f"they could not be stored: {error}"}
        return {**outcome, FILES: json.dumps(changes)} if changes else outcome

    def _call(self, number: int) -> dict[str, Any]:
        index, arguments, named = self._calls[number]
        function = self._path(self._functions[index])
        paths = {name: self._path(argument) for name, argument in named.items()}
        return self._caller.outcome(function, [*map(self._path, arguments)], paths)

    def _path(self, piece: Piece) -> Piece:
        return piece if isinstance(piece, bytes) else os.path.join(self._folder, piece)


class Loaded(NamedTuple):
    """An unpickled value, with the functions and classes in it that were defined in the submitter's ``__main__``, and
    the global variables of those functions."""

    value: Any
    definitions: dict[str, Any]
    namespaces: list[dict[str, Any]]


class Caller:
    """Runs calls in this process, one after another."""

    def __init__(self) -> None:
        self._cloudpickle, self._cwd = _cloudpickle(), os.getcwd()
        self._functions: dict[Piece, Loaded] = {}
        self._main_pieces: list[Piece] = []

    def outcome(self, function: Piece, arguments: list[Piece], named: dict[str, Piece]) -> dict[str, Any]:
        is_loaded = False
        try:
            os.chdir(self._cwd)
            loaded = [self.load_function(function), *map(load, (*arguments, *named.values()))]
            self._set_main([function, *arguments, *named.values()], loaded)
            is_loaded = True
            value = self.call(loaded, list(named))
            if _is_plain(value):
                return {"returned": value}
            pickled, numbers = self._cloudpickle.dumps(value), dict(islice(_numbers(value), MOST_NUMBERS))
            return {"pickled": pickled, "numbers": numbers} if numbers else {"pickled": pickled}
        except BaseException as error:
            return {**self._raised(error), **({} if is_loaded else {"not_loaded": True})}

    def load_function(self, piece: Piece) -> Loaded:
        if piece not in self._functions:
            self._functions[piece] = load(piece)
        return self._functions[piece]

    def call(self, loaded: list[Loaded], names: list[str]) -> Any:
        """`loaded` is the function and its arguments, the last of which have these `names`."""
        function, *values = (piece.value for piece in loaded)
        count = len(values) - len(names)
        return function(*values[:count], **{name: values[at] for at, name in enumerate(names, count)})

    def _set_main(self, pieces: list[Piece], loaded: list[Loaded]) -> None:
        """Makes ``__main__`` a module with the definitions that a call brings from the submitter's script. `pickle`,
        and thus a process pool inside the call, looks for them there."""
        module = sys.modules["__main__"] = sys.modules["__mp_main__"] = types.ModuleType("__main__")
        module.__file__ = __file__  # multiprocessing runs this file in the processes that it spawns
        order = [*range(1, len(loaded)), 0]  # the function's definitions take precedence
        for at in order:
            vars(module).update(loaded[at].definitions)
        main_pieces = [pieces[at] for at in order if loaded[at].definitions]
        if main_pieces != self._main_pieces:
            self._main_pieces = main_pieces
            with open(_in_job_dir(MAIN), "wb") as file:
                pickle.dump(main_pieces, file)

    def _raised(self, error: BaseException) -> dict[str, Any]:
        where = error.__traceback__
        while where is not None and _is_own(where.tb_frame):
            where = where.tb_next
        text = "".join(traceback.format_exception(type(error), error, where))
        print(text, file=sys.__stderr__, flush=True)
        summary = "".join(traceback.format_exception_only(type(error), error)).strip()
        try:
            pickled = self._cloudpickle.dumps(error)
            for secret in _secrets():  # the node cannot mask a pickle; with the same length it stays valid
                pickled = pickled.replace(secret.encode(), b"*" * len(secret.encode()))
            pickle.loads(pickled)  # some exceptions can be pickled but not unpickled
        except Exception:
            pickled = b""
        for secret in _secrets():  # the outcome may be saved in a pickle too
            summary, text = summary.replace(secret, "***"), text.replace(secret, "***")
        lacks_module = isinstance(error, ModuleNotFoundError)
        return {"raised": summary, "traceback": text, "pickled": pickled, "lacks_module": lacks_module}


def _is_own(frame: types.FrameType) -> bool:
    """Whether a frame belongs to this file or to a subclass of `Caller`."""
    return frame.f_code.co_filename == __file__ or isinstance(frame.f_locals.get("self"), Caller)


def _secrets() -> list[str]:
    """The values of the job's secrets that are long enough to mask."""
    values = (ENV.get(word.partition("=")[0], "").strip() for word in ENV.get("P2P_SECRETS", "").split(","))
    return sorted((value for value in values if len(value) >= 4), key=len, reverse=True)


def load(piece: Piece) -> Loaded:
    with io.BytesIO(piece) if isinstance(piece, bytes) else open(piece, "rb") as file:
        unpickler = pickle.Unpickler(file)
        value = unpickler.load()
    memo: dict[int, Any] = unpickler.memo.copy()
    found = [loaded for loaded in memo.values() if issubclass(type(loaded), (type, types.FunctionType))]
    namespaces = {
        id(definition.__globals__): definition.__globals__
        for definition in found
        if type(definition) is types.FunctionType
    }
    return Loaded(
        value,
        {definition.__qualname__: definition for definition in found if definition.__module__ == "__main__"},
        [namespace for namespace in namespaces.values() if namespace.get("__name__") == "__main__"],
    )


def _is_plain(value: Any, depth: int = 0) -> bool:
    """Whether a round trip through JSON preserves the value and its types."""
    if value is None or type(value) in (bool, str):
        return True
    if type(value) is int:
        return abs(value) < 1 << 53
    if type(value) is float:
        return math.isfinite(value)
    if depth > 8:
        return False
    if type(value) is list:
        return all(_is_plain(nested, depth + 1) for nested in value)
    return type(value) is dict and all(
        type(key) is str and _is_plain(nested, depth + 1) for key, nested in value.items()
    )


def _numbers(value: Any, prefix: str = "") -> Iterator[tuple[str, float | None]]:
    """The numbers in a dictionary by their dotted names, because `publish_if` cannot read a pickle. NumPy's and
    PyTorch's scalars count, and a number that is not finite is None."""
    for key, nested in value.items() if isinstance(value, dict) and prefix.count(".") < 8 else ():
        if not isinstance(key, str):
            continue
        yield from _numbers(nested, f"{prefix}{key}.")
        with suppress(Exception):  # the value may be of any class
            if type(nested) in (int, float) or getattr(nested, "shape", None) == ():
                number = float(nested.item() if hasattr(nested, "item") else nested)
                yield prefix + key, number if math.isfinite(number) else None


def publish(outcomes: list[dict[str, Any]]) -> None:
    text = _result_text(outcomes)
    if len(text) > LARGE:
        with open(os.path.join(ENV["P2P_OUTPUT_DIR"], "returned.pickle"), "wb") as file:
            pickle.dump(outcomes, file)
        text = json.dumps({"file": "returned.pickle"})
    _write("result.json", text)


def publish_if_small(outcomes: list[dict[str, Any]] | None) -> None:
    """Like `publish`, but adds no file to the job's outputs, and keeps a result that a call has written itself."""
    if os.path.exists(_in_job_dir("result.json")):
        return
    text = "" if outcomes is None else _result_text(outcomes)
    _write("result.json", text if 0 < len(text) <= LARGE else json.dumps(NOT_KEPT))


def _result_text(outcomes: list[dict[str, Any]]) -> str:
    encoded = [_as_json(outcome) for outcome in outcomes]
    return json.dumps(encoded[0] if len(encoded) == 1 else {"calls": encoded})


def _as_json(outcome: dict[str, Any]) -> dict[str, Any]:
    if "pickled" not in outcome:
        return outcome
    return {**outcome, "pickled": base64.b64encode(zlib.compress(outcome["pickled"], 1)).decode()}


def _in_job_dir(name: str) -> str:
    return os.path.join(ENV["P2P_JOB_DIR"], name)


def _write(name: str, text: str) -> None:
    path = _in_job_dir(name)
    with open(path + ".new", "w") as file:
        file.write(text)
    os.replace(path + ".new", path)


def _saved_path() -> str:
    return os.path.join(ENV["P2P_CHECKPOINT_DIR"], "returned.pickle")


def _save(outcomes: list[dict[str, Any]]) -> None:
    path = _saved_path()
    with open(path + ".new", "wb") as file:
        pickle.dump(outcomes, file)
    os.replace(path + ".new", path)


def _saved() -> list[dict[str, Any]]:
    try:
        with open(_saved_path(), "rb") as file:
            saved: list[dict[str, Any]] = pickle.load(file)
            return saved
    except (OSError, EOFError, pickle.UnpicklingError):
        return []


def _spawned_definitions() -> dict[str, Any]:
    """The content of ``__main__`` for a process that the current call has spawned."""
    _cloudpickle()
    pieces = load(_in_job_dir(MAIN)).value if os.path.exists(_in_job_dir(MAIN)) else []
    return {name: definition for piece in pieces for name, definition in load(piece).definitions.items()}


if __name__ == "__main__":
    sys.exit(main())
elif __name__ == "__mp_main__":
    globals().update(_spawned_definitions())
