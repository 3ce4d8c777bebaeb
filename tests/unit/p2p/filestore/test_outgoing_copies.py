"""When a copy moves to another node. The links and the clock are simulated."""

from __future__ import annotations

import asyncio
import math

import pytest

from p2p.cluster.network import Network
from p2p.filestore.copying import outgoing_copies, recheck
from p2p.filestore.copying.outgoing_copies import OutgoingCopies

SIZE = 100_000_000
SLOW = 1_250_000
FAST = 12_500_000
OFF = 0
FULL = -1


class Sender:
    """Copies a tree to the first node. The nodes download at these `rates`, and share the sender's `uplink`."""

    def __init__(self, uplink=math.inf, **rates):
        self.uplink = uplink
        self.rates = rates
        self.seconds = 0
        self.asked = []
        self.receiving = set()
        self.network = Network("me")
        self.copies = OutgoingCopies(self.network, self._give, lambda: self.seconds)
        self._tick = asyncio.Event()

    async def _give(self, root, node):
        self.asked.append(node)
        if self.rates[node] == FULL:
            return "its disk is full"
        self.receiving.add(node)
        took = seconds = 0
        try:
            while took < SIZE:
                await self._tick.wait()
                seconds += 1
                took += min(self.rates[node], self.uplink / len(self.receiving))
                if took and seconds % 3 == 0:
                    self.copies.note_progress(
                        root, node, {"took": took, "left": SIZE - took, "measured": (took, seconds)}
                    )
        finally:
            self.receiving.remove(node)
        return ""

    async def send(self):
        first, *others = self.rates
        sending = asyncio.create_task(self.copies.send("root", SIZE, first, lambda: others))
        while not sending.done():
            assert self.seconds < 1000
            self.seconds += 1
            self._tick.set()
            self._tick.clear()
            for _ in range(20):
                await asyncio.sleep(0)
        assert not self.receiving
        return sending.result()


@pytest.fixture(autouse=True)
def _no_real_waits(monkeypatch):
    monkeypatch.setattr(outgoing_copies, "LOOK_SECONDS", 0)
    monkeypatch.setattr("p2p.system.tasks.LOOK_SECONDS", 0)


async def test_slow_copy_moves_and_its_rate_is_remembered():
    sender = Sender(a=SLOW, b=FAST)
    assert await sender.send() == ("b", "")
    assert SLOW <= sender.network.rate("me", "a") <= 2 * SLOW


async def test_copy_to_a_node_without_power_moves_even_to_a_slow_one():
    assert await Sender(a=OFF, b=SLOW).send() == ("b", "")


async def test_fast_copy_stays():
    sender = Sender(a=FAST, b=100 * FAST)
    sender.network.observe_transfer("me", "b", 1000 * FAST, 10)
    await sender.send()
    assert sender.asked == ["a"]


@pytest.mark.parametrize(("uplink", "rate"), [(SLOW, FAST), (math.inf, SLOW)])
async def test_two_short_trials_show_that_the_uplink_or_every_node_is_slow(uplink, rate):
    sender = Sender(uplink, **dict.fromkeys("abcdef", rate))
    assert await sender.send() == ("a", "")
    assert sender.asked == ["a", "b", "c"]
    assert sender.seconds <= SIZE / SLOW + 2 * 3, "each trial shares the link for one poll"


async def test_next_copy_gets_no_trial_after_useless_ones(monkeypatch):
    monkeypatch.setattr(outgoing_copies, "REST_SECONDS", 1000)
    sender = Sender(SLOW, **dict.fromkeys("abcdef", FAST))
    await sender.send()
    sender.asked.clear()
    await sender.send()
    assert sender.asked == ["a"]


@pytest.mark.parametrize("fault", [OFF, FULL])
async def test_slow_copy_continues_if_the_other_node_fails(fault):
    sender = Sender(a=SLOW, b=fault)
    assert await sender.send() == ("a", "")
    assert sender.asked == ["a", "b"]


async def test_slow_copy_moves_to_a_node_whose_link_has_recovered():
    sender = Sender(a=SLOW, b=FAST)
    sender.network.observe_transfer("me", "b", 10 * SLOW, 10)
    sender.copies._rechecks.note_slow("b", 0)
    assert await sender.send() == ("b", "")


async def test_node_that_was_slow_is_tried_less_and_less_often_and_used_again_once_it_is_fast():
    sender = Sender(a=FAST, b=SLOW)
    sender.network.observe_transfer("me", "b", 10 * SLOW, 10)
    for _ in range(20):
        began = sender.seconds
        assert await sender.send() == ("a", "")
        assert sender.seconds - began <= SIZE / FAST + 1, "no copy waits for it"
    assert 3 <= sender.asked.count("b") <= 6
    sender.rates["b"] = 2 * FAST
    sender.seconds += recheck.MOST_SECONDS
    assert await sender.send() == ("b", "")
    assert sender.network.rate("me", "b") >= FAST


async def test_recheck_shares_the_uplink_only_until_its_node_has_reported_a_rate():
    sender = Sender(SLOW, a=FAST, b=FAST)
    sender.network.observe_transfer("me", "b", 10 * SLOW, 10)
    await sender.send()
    assert sender.asked[:2] == ["a", "b"] and sender.seconds <= SIZE / SLOW + 3 * 3
