"""``-p tests.tools.stall`` finds tests that are red by chance. Once in each test all threads of its process stand still
for long, as they do while garbage is collected or the host has taken the machine away. ``P2P_STALL`` is the seed."""

from __future__ import annotations

import ctypes
import os
import random
import threading
from collections.abc import Iterator

import pytest

STILL_SECONDS = 1.5
EARLIEST_SECONDS, LATEST_SECONDS = 0.001, 0.5  # after the test began; one that has ended by then is spared
SEED = os.environ.get("P2P_STALL", "")
LIBC = ctypes.PyDLL(None)  # whose functions keep the interpreter's lock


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
