"""Runs function calls in a job. The node's command ``p2p-call`` starts this file in the Python of whoever submitted
them, so it imports nothing of this project, and runs with any Python from 3.8 on.

Standard input has the calls (`p2p.client.calls` packs them), or says in which folder they are. What came of them goes
into ``result.json``, in a form that people can read where it is plain JSON; what is large goes into the output folder.
A call that raises does not keep the others from being run, but the job ends with 1 then. What has been returned is
saved now and then, and another attempt goes on from there.
"""

from __future__ import annotations

import base64
import importlib.util
import json
import math
import os
import pickle
import sys
import time
import traceback
import zlib
from contextlib import suppress
from typing import Any

FOLDER = ".p2p-call"  # in the job's folder: calls that are too large for standard input
FORMAT = 1  # of what `p2p.client.calls` packs
LARGE = 64_000  # characters of a result.json, which every voter keeps; it may have a mebibyte
SAVE_SECONDS = 10.0
RAISED, OTHER_PYTHON, NO_MODULE = 1, 3, 4  # exit codes; another node may have the right Python, or the module


def main() -> int:
    head = pickle.loads(zlib.decompress(base64.b64decode(sys.stdin.buffer.read())))
    if head["format"] > FORMAT:
        print("these calls were made by a later release than that of this node: upgrade it", file=sys.stderr)
        return OTHER_PYTHON
    sys.path[0] = os.getcwd()
    sys.path[1:1] = [os.path.join(os.getcwd(), path) for path in head["paths"]]
    if tuple(head["python"]) != sys.version_info[:2]:
        ours, theirs = (".".join(map(str, version[:2])) for version in (sys.version_info, head["python"]))
        print(f"these calls were made by Python {theirs}, and {sys.executable} is {ours}", file=sys.stderr)
        return OTHER_PYTHON
    cloudpickle = _cloudpickle()
    calls = _Calls(head, int(os.environ.get("P2P_ARRAY_INDEX", "0")))
    outcomes = _saved()
    saved_at = time.monotonic()
    for number in range(len(outcomes), len(calls)):
        outcomes.append(_outcome(cloudpickle, calls, number))
        if len(calls) > 1 and time.monotonic() - saved_at > SAVE_SECONDS:
            _save(outcomes)
            _write("progress.json", json.dumps({"done": len(outcomes), "total": len(calls)}))
            saved_at = time.monotonic()
    _publish(outcomes)
    raised = [outcome for outcome in outcomes if "raised" in outcome]
    if not raised:
        with suppress(FileNotFoundError):
            os.remove(_saved_path())  # or it would be kept as the job's output
    return NO_MODULE if any(outcome["lacks_module"] for outcome in raised) else RAISED if raised else 0


def _cloudpickle() -> Any:
    """That of this Python, or else the node's, which is a few files of plain Python."""
    try:
        import cloudpickle
    except ImportError:
        file = os.environ["P2P_CLOUDPICKLE"]
        spec = importlib.util.spec_from_file_location(
            "cloudpickle", file, submodule_search_locations=[os.path.dirname(file)]
        )
        assert spec is not None
        cloudpickle = sys.modules["cloudpickle"] = importlib.util.module_from_spec(spec)
        assert spec.loader is not None
        spec.loader.exec_module(cloudpickle)
    return cloudpickle


class _Calls:
    """The calls of this job. Each is (number of its function, pieces of its arguments, pieces of those with names). A
    piece is a pickle, or the name of the file that has it."""

    def __init__(self, head: dict[str, Any], index: int) -> None:
        self._functions: list[bytes | str] = head["functions"]
        self._loaded: dict[int, Any] = {}
        self._calls: list[Any] = head["members"][index] if head["members"] else _from_file(f"member-{index}")

    def __len__(self) -> int:
        return len(self._calls)

    def run(self, number: int) -> Any:
        function, arguments, named = self._calls[number]
        if function not in self._loaded:
            self._loaded[function] = _piece(self._functions[function])
        given = [_piece(one) for one in arguments]
        return self._loaded[function](*given, **{name: _piece(one) for name, one in named.items()})


def _from_file(name: str) -> Any:
    with open(os.path.join(FOLDER, name), "rb") as file:
        return pickle.load(file)


def _piece(piece: bytes | str) -> Any:
    return pickle.loads(piece) if isinstance(piece, bytes) else _from_file(piece)


def _outcome(cloudpickle: Any, calls: _Calls, number: int) -> dict[str, Any]:
    try:
        value = calls.run(number)
        return {"returned": value} if _is_plain(value) else {"pickled": cloudpickle.dumps(value)}
    except BaseException as error:
        where = error.__traceback__
        while where is not None and where.tb_frame.f_code.co_filename == __file__:
            where = where.tb_next
        text = "".join(traceback.format_exception(type(error), error, where))
        print(text, file=sys.stderr, flush=True)
        said = "".join(traceback.format_exception_only(type(error), error)).strip()
        try:
            pickled = cloudpickle.dumps(error)
            pickle.loads(pickled)  # some can be written, and not be read
        except Exception:
            pickled = b""
        lacks_module = isinstance(error, ModuleNotFoundError)
        return {"raised": said, "traceback": text, "pickled": pickled, "lacks_module": lacks_module}


def _is_plain(value: Any, depth: int = 0) -> bool:
    """Whether JSON gives back the same value, of the same types."""
    if value is None or type(value) in (bool, str):
        return True
    if type(value) is int:
        return abs(value) < 1 << 53
    if type(value) is float:
        return math.isfinite(value)
    if depth > 8:
        return False
    if type(value) is list:
        return all(_is_plain(one, depth + 1) for one in value)
    return type(value) is dict and all(type(key) is str and _is_plain(one, depth + 1) for key, one in value.items())


def _publish(outcomes: list[dict[str, Any]]) -> None:
    shown = [_shown(outcome) for outcome in outcomes]
    text = json.dumps(shown[0] if len(shown) == 1 else {"calls": shown})
    if len(text) > LARGE:
        with open(os.path.join(os.environ["P2P_OUTPUT_DIR"], "returned.pickle"), "wb") as file:
            pickle.dump(outcomes, file)
        text = json.dumps({"file": "returned.pickle"})
    _write("result.json", text)


def _shown(outcome: dict[str, Any]) -> dict[str, Any]:
    if "pickled" not in outcome:
        return outcome
    return {**outcome, "pickled": base64.b64encode(zlib.compress(outcome["pickled"], 1)).decode()}


def _write(name: str, text: str) -> None:
    path = os.path.join(os.environ["P2P_JOB_DIR"], name)
    with open(path + ".new", "w") as file:
        file.write(text)
    os.replace(path + ".new", path)


def _saved_path() -> str:
    return os.path.join(os.environ["P2P_CHECKPOINT_DIR"], "returned.pickle")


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


if __name__ == "__main__":
    sys.exit(main())
