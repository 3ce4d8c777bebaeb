"""The queue of the threads that start processes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import islice, takewhile

from p2p.runner.warm_queue import WarmQueue
from tests.support.nodes import wait_until
from tests.support.patience import HUNG


def test_items_wait_in_their_order() -> None:
    queue = WarmQueue[int]()
    for item in range(4):
        queue.put(item)
    assert (list(islice(queue.take_all(), 3)), len(queue)) == ([0, 1, 2], 1)


def test_the_thread_that_came_last_is_served_first() -> None:
    queue = WarmQueue[str]()
    with ThreadPoolExecutor(2) as threads:
        early = threads.submit(next, queue.take_all())
        wait_until(lambda: len(queue._idle) == 1)
        late = threads.submit(next, queue.take_all())
        wait_until(lambda: len(queue._idle) == 2)
        queue.put("first")
        queue.put("second")
        assert (late.result(HUNG), early.result(HUNG), len(queue)) == ("first", "second", 0)


def test_each_item_goes_to_one_thread() -> None:
    queue, items = WarmQueue[int](), range(1, 20_001)
    with ThreadPoolExecutor(5) as threads:
        takers = [threads.submit(list, takewhile(bool, queue.take_all())) for _ in range(5)]
        for item in (*items, *[0] * 5):
            queue.put(item)
        assert sorted(item for taker in takers for item in taker.result(HUNG)) == list(items)
