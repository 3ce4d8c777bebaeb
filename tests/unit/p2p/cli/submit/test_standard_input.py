"""Standard input of ``p2pctl submit``."""

from __future__ import annotations

import io

import pytest

from p2p.cli.submit.submission import MAX_STDIN_BYTES, standard_input
from p2p.system.errors import Usage


@pytest.mark.parametrize(
    "command",
    [["bash", "-s"], ["bash"], ["/bin/sh", "-s", "--", "x"], ["python3.12", "-"], ["perl"]],
    ids=" ".join,
)
def test_interpreter_without_a_script_is_rejected(command: list[str]) -> None:
    with pytest.raises(Usage, match="reads its script from standard input, and a job has none") as error:
        standard_input(command, wanted=False, source=io.BytesIO(b"echo"))
    assert error.value.hint.startswith("p2pctl submit --stdin -- ")


@pytest.mark.parametrize(
    "command", [["bash", "job.sh"], ["python", "-c", "1"], ["pythonic"], [], ["cat"]], ids=" ".join
)
def test_stdin_is_not_consumed_without_the_flag(command: list[str]) -> None:
    lines = io.BytesIO(b"one\ntwo\n")
    assert standard_input(command, wanted=False, source=lines) is None
    assert lines.read() == b"one\ntwo\n"


def test_stdin_is_decoded_and_passed_on() -> None:
    assert standard_input(["bash", "-s"], wanted=True, source=io.BytesIO("écho\n".encode("utf-16"))) == "écho\n"


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        (b"\xff\xff", "--stdin: is not UTF-8"),
        (b".\0./a\0", "zero bytes"),
        (b"x" * (MAX_STDIN_BYTES + 1), "at most 256 KiB"),
    ],
    ids=["binary", "find -print0", "large"],
)
def test_binary_or_oversized_stdin_is_rejected(raw: bytes, why: str) -> None:
    with pytest.raises(Usage, match=why):
        standard_input(["bash", "-s"], wanted=True, source=io.BytesIO(raw))
