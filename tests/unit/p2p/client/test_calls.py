"""Function calls and their results survive serialization, and large arguments are uploaded once."""

from __future__ import annotations

import base64
import json
import os
import pickle
import signal
import subprocess
import sys
import zlib
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from p2p.client import run_calls
from p2p.client.calls import Failed, PackedCall, RemoteTraceback, dumps, outcomes_of, packed, value_of


def ran(folder: Path, travels: Any, index: int = 0, **more: str) -> tuple[int, str, list[dict[str, Any]]]:
    """Run a job in `folder` as `p2p-call` would, and return (exit code, stderr, outcomes of the calls)."""
    for name in ("job", "left", "saved", ".p2p-call"):
        (folder / name).mkdir(exist_ok=True)
    for name, content in travels.files.items():
        (folder / ".p2p-call" / name).write_bytes(content)
    names = {"P2P_JOB_DIR": "job", "P2P_OUTPUT_DIR": "left", "P2P_CHECKPOINT_DIR": "saved"}
    env = {**os.environ, **{name: str(folder / path) for name, path in names.items()}, "P2P_ARRAY_INDEX": str(index)}
    done = subprocess.run(
        [sys.executable, run_calls.__file__],
        input=travels.stdin.encode(),
        cwd=folder,
        env={**env, **more},
        capture_output=True,
        check=False,
    )
    result = folder / "job/result.json"
    told = json.loads(result.read_text()) if result.exists() else {"calls": []}
    return done.returncode, done.stderr.decode(), outcomes_of(told, lambda name: (folder / "left" / name).read_bytes())


def test_each_member_of_an_array_runs_its_own_calls(tmp_path: Path) -> None:
    members = [[PackedCall.of(pow, (2, n), {}) for n in range(3)], [PackedCall.of(int, ("ff",), {"base": 16})]]
    travels = packed(members, [])
    assert not travels.files
    assert [value_of(outcome) for outcome in ran(tmp_path, travels, 0)[2]] == [1, 2, 4]
    assert [value_of(outcome) for outcome in ran(tmp_path, travels, 1)[2]] == [255]


def test_large_argument_is_stored_once_in_a_file(tmp_path: Path) -> None:
    large = os.urandom(300_000)
    travels = packed([[PackedCall.of(lambda data, n: data[n:], (large, n), {})] for n in range(5)], [])
    assert sum(map(len, travels.files.values())) < 1.1 * len(large)
    assert len(travels.stdin) < 2_000
    _, _, (outcome,) = ran(tmp_path, travels, 4)
    assert value_of(outcome) == large[4:]


def test_plain_results_are_json_and_all_results_round_trip(tmp_path: Path) -> None:
    values: list[Any] = [None, True, 1.5, "ü", [1, {"a": [2]}], (1, 2), {1: 2}, 1 << 80, float("inf"), {3}]
    _, _, outcomes = ran(tmp_path, packed([[PackedCall.of(lambda value=value: value, (), {}) for value in values]], []))
    assert [value_of(outcome) for outcome in outcomes] == values
    assert ["returned" in outcome for outcome in outcomes] == [True] * 5 + [False] * 5


def test_exception_keeps_its_traceback_and_fails_the_job(tmp_path: Path) -> None:
    code, said, (good, bad) = ran(
        tmp_path, packed([[PackedCall.of(int, ("1",), {}), PackedCall.of(int, ("x",), {})]], [])
    )
    assert (code, value_of(good)) == (1, 1)
    with pytest.raises(ValueError, match="invalid literal") as caught:
        value_of(bad)
    assert isinstance(caught.value.__cause__, RemoteTraceback)
    assert "invalid literal" in said


def test_next_attempt_resumes_from_saved_results(tmp_path: Path) -> None:
    (tmp_path / "saved").mkdir()
    (tmp_path / "saved/returned.pickle").write_bytes(pickle.dumps([{"returned": "from the first attempt"}]))
    _, _, outcomes = ran(tmp_path, packed([[PackedCall.of(int, ("1",), {}), PackedCall.of(int, ("2",), {})]], []))
    assert [value_of(outcome) for outcome in outcomes] == ["from the first attempt", 2]
    assert not any((tmp_path / "saved").iterdir())


def test_python_version_mismatch_is_reported_with_its_own_exit_code(tmp_path: Path) -> None:
    travels = packed([[PackedCall.of(int, ("1",), {})]], [])
    head = pickle.loads(zlib.decompress(base64.b64decode(travels.stdin)))
    older = travels._replace(stdin=base64.b64encode(zlib.compress(pickle.dumps({**head, "python": (3, 8)}))).decode())
    code, said, _ = ran(tmp_path, older)
    assert code == run_calls.OTHER_PYTHON
    assert "made by Python 3.8" in said


def test_missing_cloudpickle_is_replaced_by_the_nodes(tmp_path: Path) -> None:
    (tmp_path / "cloudpickle.py").write_text("raise ImportError('none here')")
    code, said, (outcome,) = ran(
        tmp_path, packed([[PackedCall.of(lambda: {1}, (), {})]], []), P2P_CLOUDPICKLE=str(cloudpickle.__file__)
    )
    assert (code, value_of(outcome)) == (0, {1}), said


def test_result_of_an_ordinary_job_is_rejected() -> None:
    with pytest.raises(Failed, match="not the outcome of function calls"):
        outcomes_of({"loss": 1}, lambda name: b"")


def test_cloudpickle_before_version_3_is_replaced_by_the_nodes(tmp_path: Path) -> None:
    (tmp_path / "cloudpickle.py").write_text("__version__ = '2.2.1'")
    calls = packed([[PackedCall.of(lambda: {1}, (), {})]], [])
    code, stderr, (outcome,) = ran(tmp_path, calls, P2P_CLOUDPICKLE=str(cloudpickle.__file__))
    assert code == 0, stderr
    assert value_of(outcome) == {1}


def test_chdir_in_a_call_does_not_affect_the_next_one(tmp_path: Path) -> None:
    calls = [PackedCall.of(lambda _: (str(Path.cwd()), os.chdir("/"))[0], [os.urandom(200_000)], {}) for _ in range(2)]
    assert [*map(value_of, ran(tmp_path, packed([calls], []))[2])] == [str(tmp_path)] * 2


@pytest.mark.parametrize(("crash", "code"), [("os._exit(0)", 1), ("os._exit(7)", 7), ("os.kill(os.getpid(), 9)", -9)])
def test_crash_fails_one_call_and_becomes_the_exit_status(tmp_path: Path, crash: str, code: int) -> None:
    calls = [PackedCall.of(eval, [text, {"os": os}], {}) for text in ("1", crash, "3")]
    status, _, (before, crashed, after) = ran(tmp_path, packed([calls], []))
    assert (status, value_of(before), value_of(after)) == (code, 1, 3)
    with pytest.raises(Failed, match="the call's process"):
        value_of(crashed)


def test_sigterm_reaches_the_running_call_and_stops_the_job(tmp_path: Path) -> None:
    def stop_job() -> None:
        os.kill(os.getppid(), signal.SIGTERM)
        signal.pause()

    calls = [PackedCall.of(int, ["1"], {}), PackedCall.of(stop_job, [], {}), PackedCall.of(os.mkdir, ["later"], {})]
    status, _, outcomes = ran(tmp_path, packed([calls], []))
    assert (status, outcomes, (tmp_path / "later").exists()) == (-signal.SIGTERM, [], False)
    assert pickle.loads((tmp_path / "saved/returned.pickle").read_bytes()) == [{"returned": 1}]


def test_function_pickled_by_value_keeps_its_file_name() -> None:
    assert pickle.loads(dumps(lambda: None)).__code__.co_filename == __file__
