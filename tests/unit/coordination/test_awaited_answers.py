"""Results of the operators' API work with every common way of running a coroutine."""

from __future__ import annotations

import asyncio

import pytest

from coordination.answers import Answer, Count


@pytest.mark.parametrize("answer", [Answer({"added": 3}), Count(3)], ids=["an answer", "a number"])
def test_answer_works_as_a_coroutine(answer: Answer | Count) -> None:
    async def every_way() -> list[object]:
        task = asyncio.create_task(answer)  # type: ignore[arg-type]
        return [await answer, await task, *await asyncio.gather(answer, answer), await asyncio.wait_for(answer, 1)]

    assert asyncio.run(answer) is answer  # type: ignore[arg-type]
    assert asyncio.run(every_way()) == [answer] * 5


def test_key_named_like_a_method_is_read_by_subscript() -> None:
    assert Answer({"close": 1})["close"] == 1
