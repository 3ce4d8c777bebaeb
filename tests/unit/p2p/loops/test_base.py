"""Every loop can be cancelled at any moment, including just as its wait completes."""

from __future__ import annotations

import ast
import asyncio
import re
from pathlib import Path

import pytest

from p2p.loops.base import Loop
from tests.support.nodes import ROOT
from tests.support.patience import HUNG


class Counting(Loop):
    name = "Counting"

    def __init__(self) -> None:
        super().__init__(3_600)

    async def turn(self) -> None:
        self.stats["turns"] += 1


async def test_a_loop_cancelled_together_with_its_poke_stops() -> None:
    loop = Counting()
    task = asyncio.create_task(loop.run())
    while loop.runs < 1:
        await asyncio.sleep(0)
    await asyncio.sleep(0)
    loop.poke()
    await asyncio.sleep(0)  # the wait has completed, but the loop has not resumed yet
    task.cancel()
    done, _ = await asyncio.wait([task], timeout=HUNG)
    assert done, "the cancellation was lost"
    assert task.cancelled()
    assert not loop.is_running


@pytest.mark.parametrize("steps", range(8))
async def test_a_loop_cancelled_anywhere_around_its_poke_stops(steps: int) -> None:
    loop = Counting()
    task = asyncio.create_task(loop.run())
    while loop.runs < 1:
        await asyncio.sleep(0)
    loop.poke()
    for _ in range(steps):
        await asyncio.sleep(0)
    task.cancel()
    assert (await asyncio.wait([task], timeout=HUNG))[0]


def test_source_does_not_use_asyncio_wait_for() -> None:
    """In Python 3.11, ``asyncio.wait_for`` drops a cancellation that coincides with the result, so a stopping node
    could run forever. ``asyncio.timeout`` does not."""
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for folder in ("p2p", "coordination", "config")
        for path in sorted(Path(ROOT, folder).rglob("*.py"))
        if re.search(r"wait_for\b", text := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(text))
        if (isinstance(node, ast.Attribute) and ast.unparse(node) == "asyncio.wait_for")
        or (isinstance(node, ast.ImportFrom) and node.module == "asyncio" and "wait_for" in ast.unparse(node))
    ]
    assert found == []


async def test_a_loop_cleans_up_when_it_is_cancelled() -> None:
    class Tidy(Counting):
        async def clean_up(self) -> None:
            self.stats["cleaned"] += 1

    loop = Tidy()
    task = asyncio.create_task(loop.run())
    await asyncio.sleep(0)
    assert not loop.stats["cleaned"]
    task.cancel()
    await asyncio.wait([task], timeout=HUNG)
    assert loop.stats["cleaned"] == 1
