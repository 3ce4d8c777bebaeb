"""``-p tests.tools.dawdle`` finds flaky tests.

It inserts random pauses between the lines of a test, so that concurrent work gets ahead of it, and briefly freezes the
test's nodes, so that they fall behind. In the runner's tests, it delays the notification that a process has started.
``P2P_DAWDLE`` is the seed.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from time import sleep
from types import FrameType
from typing import Any
from weakref import WeakSet

import psutil
import pytest

from tests.support.nodes import NodeProcess
from tests.unit.p2p.runner.starting import LATE_VARIABLE

HERE = str(Path(__file__).parents[1])
SHARE, LONGEST_SECONDS, PATIENCE_SECONDS = 0.2, 0.06, 2.0  # share of lines; per pause; total per test
AWAKE_SECONDS, FROZEN_SECONDS = 0.5, 0.4
SEED = os.environ.get("P2P_DAWDLE", "")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    dice = random.Random(f"{SEED} {item.nodeid}")
    left = PATIENCE_SECONDS

    def line(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal left
        if event == "line" and left > 0 and dice.random() < SHARE:
            pause = dice.random() * LONGEST_SECONDS
            left -= pause
            sleep(pause)
        return line

    def entered(frame: FrameType, event: str, argument: Any) -> Any:
        return line if left > 0 and frame.f_code.co_filename.startswith(HERE) else None

    before = sys.gettrace()
    sys.settrace(entered)
    try:
        return (yield)
    finally:
        sys.settrace(before)


def pytest_sessionstart() -> None:
    os.environ[LATE_VARIABLE] = "1"
    nodes: WeakSet[NodeProcess] = WeakSet()
    start, freeze = NodeProcess.start, NodeProcess.freeze

    def noted(node: NodeProcess, **how: Any) -> None:
        nodes.add(node)
        start(node, **how)

    def left_alone(node: NodeProcess) -> None:
        nodes.discard(node)
        sleep(2 * FROZEN_SECONDS)  # until the plugin has thawed it
        freeze(node)

    NodeProcess.start, NodeProcess.freeze = noted, left_alone  # type: ignore[method-assign]
    threading.Thread(target=_freeze, args=(nodes,), name="dawdle", daemon=True).start()


def _freeze(nodes: WeakSet[NodeProcess]) -> None:
    dice = random.Random(SEED)
    while True:
        sleep(dice.random() * AWAKE_SECONDS)
        there = [node for node in list(nodes) if node.running]
        if there and (process := dice.choice(there).process) is not None:
            with contextlib.suppress(psutil.Error, ProcessLookupError):
                if psutil.Process(process.pid).status() != psutil.STATUS_STOPPED:  # otherwise a test has frozen it
                    os.kill(process.pid, signal.SIGSTOP)
                    sleep(dice.random() * FROZEN_SECONDS)
                    os.kill(process.pid, signal.SIGCONT)
