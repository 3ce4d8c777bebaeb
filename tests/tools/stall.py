"""``-p tests.tools.stall`` finds flaky tests. Once in each test it stalls all threads of the process, as garbage
collection or a paused virtual machine does. ``P2P_STALL`` is the seed."""

from __future__ import annotations

import ctypes
import os
import random
import threading
from collections.abc import Iterator

import pytest

STILL_SECONDS = 1.5
EARLIEST_SECONDS, LATEST_SECONDS = 0.001, 0.5  # after the test starts; a faster test is not stalled
SEED = os.environ.get("P2P_STALL", "")
LIBC = ctypes.PyDLL(None)  # its functions hold the GIL


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    share = random.Random(f"{SEED} {item.nodeid}").random()
    moment = EARLIEST_SECONDS * (LATEST_SECONDS / EARLIEST_SECONDS) ** share
    timer = threading.Timer(moment, LIBC.usleep, (int(STILL_SECONDS * 1e6),))
    timer.start()
    try:
        return (yield)
    finally:
        timer.cancel()
        timer.join()
