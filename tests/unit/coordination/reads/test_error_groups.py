"""Grouping failed jobs by error: which errors count as equal, and how a group is summarized."""

from __future__ import annotations

import pytest

from coordination.reads.error_groups import MOST_ASKED, FailedJob, error_groups, error_key, last_line

TRACEBACK = 'exit code 1: Traceback (most recent call last):\n  File "a.py", line 3\nValueError: the board is full\n'


def out_of_memory(asked: str, free: str, process: int) -> str:
    """Return PyTorch's full CUDA out-of-memory message."""
    return (
        "exit code 1: Traceback (most recent call last):\n"
        f"torch.OutOfMemoryError: CUDA out of memory. Tried to allocate {asked} MiB. GPU 0 has a total capacity of "
        f"79.15 GiB of which {free} MiB is free. Process {process} has 79.13 GiB memory in use. Of the allocated "
        "memory 78.20 GiB is allocated by PyTorch, and 412.30 MiB is reserved by PyTorch but unallocated. If reserved "
        "but unallocated memory is large try setting PYTORCH_CUDA_ALLOC_CONF=expandable_segments:True to avoid "
        "fragmentation.  See documentation for Memory Management  "
        "(https://pytorch.org/docs/stable/notes/cuda.html#environment-variables)"
    )


@pytest.mark.parametrize(
    ("error", "words"),
    [
        ("exit code 3", "exit code 3"),
        ("exit code 1: no such file", "no such file"),
        (TRACEBACK, "ValueError: the board is full"),
        ("exit code 1: boom (exit code 1 is one of no_retry_exit_codes)", "boom"),
        ("killed by SIGKILL (the OOM killer killed it: full)", "killed by SIGKILL (the OOM killer killed it: full)"),
        ("killed by SIGKILL (out of memory): last line", "last line"),
        ("timeout after 60 s", "timeout after 60 s"),
        ("exit code 1: \x1b[31mred\x1b[0m\tand a tab", "red and a tab"),
        ("exit code 1: " + "x" * 999, "x" * 300),
        ("exit code 1: " + "x" * 299 + " and so on", "x" * 299),
        ("exit code 1: it failed\n\x1b[0m\n", "it failed"),
        ("exit code 1: the build broke\nexit code 3: no compiler", "no compiler"),
        ("exit code 1: " + "x" * 299 + " and more", "x" * 299),
        ("exit code 1: a\nexit code 2: make failed", "make failed"),
        ("exit code 1: a\nno board\n\x1b[0m", "no board"),
        ("", ""),
    ],
)
def test_last_line_extracts_the_error_message(error: str, words: str) -> None:
    assert last_line(error) == words
    assert error_key(words) == error_key(error), "the displayed text matches the same jobs"


def test_key_of_a_long_error_ignores_its_numbers() -> None:
    first, other = out_of_memory("2.00", "9.50", 77), out_of_memory("1024.00", "140.62", 4_123_456)
    assert error_key(first) == error_key(other) == error_key(last_line(first))
    assert len(last_line("7654321 " * 200)) <= MOST_ASKED, "the retry filter accepts no longer text"


@pytest.mark.parametrize(
    ("first", "other", "same"),
    [
        ("exit code 1: tried to allocate 2.00 GiB", "exit code 1: tried to allocate 19.3 GiB", True),
        ("exit code 1: bad pointer 0x7f3a", "exit code 1: bad pointer 0x11", True),
        ("exit code 1: no GPU-8d1c2f3a-77", "exit code 1: no GPU-00ffee12-99", True),
        ("exit code 1: disk full", "exit code 2: disk full", True),
        ("exit code 1", "exit code 137", False),
        ("exit code 1: disk full", "exit code 1: disk gone", False),
        ("exit code 1: a defaced wall", "exit code 1: a decade wall", False),
    ],
)
def test_errors_that_differ_only_in_numbers_have_the_same_key(first: str, other: str, *, same: bool) -> None:
    assert (error_key(first) == error_key(other)) is same


def test_each_group_is_listed_once_with_its_newest_message() -> None:
    rows = [
        FailedJob("j9", "play", "b", "exit code 1: out of memory: 9 MB", 9_000),
        FailedJob("j8", "play", "a", TRACEBACK, 8_000),
        FailedJob("j7", "train", "b", "exit code 1: out of memory: 7 MB", 7_000),
        FailedJob("j6", "play", None, "exit code 1: out of memory: 6 MB", 6_000),
    ]
    memory, board = error_groups(rows)
    assert (memory.error, memory.newest, memory.jobs) == ("out of memory: 9 MB", "j9", 3)
    assert (memory.first_ms, memory.last_ms) == (6_000, 9_000)
    assert (dict(memory.kinds), dict(memory.workers)) == ({"play": 2, "train": 1}, {"b": 2})
    assert (board.error, board.jobs) == ("ValueError: the board is full", 1)
