"""A node's model of the network: round trips from gossip, and rates from file transfers.

It ranks nodes, sets timeouts and is the input of `sites`. Every guarantee about single nodes holds when it is wrong or
empty. It sends nothing of its own, lives in memory, and may be used from any thread.
See docs/internals/membership.md.
"""

from __future__ import annotations

import math
import statistics
import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from typing import Generic, NamedTuple, TypeVar

from coordination.links import FAR_SECONDS, SLOW_MEGABITS, megabits
from p2p.cluster.membership.link_report import MAX_PEERS, MAX_RATE, MAX_ROUND_TRIP_MS, LinkReport

MOST_STEPS = 10  # see `Network.remoteness`
FAST_RATE = 12.5e6  # 100 Mbit/s; rates are in bytes per second
ASSUMED_RATE = 125e6  # of a link that no transfer has used, so that it gets tried

SAMPLES = 8  # kept for each peer
SAMPLE_SECONDS = 20.0  # a sample counts until one arrives that is this much newer
ROUND_TRIP_MEMORY_SECONDS = 600.0
RATE_MEMORY_SECONDS = 1800.0

LEAST_TRANSFER_BYTES = 1 << 20
LEAST_SLOW_SECONDS = 2.0  # a shorter transfer may have waited for a disk or a busy process
FIRST_WINDOW_BYTES = 14_600  # what TCP sends in its first round trip; it doubles with each further one

Value = TypeVar("Value")


class NodeLinks(NamedTuple):
    """What is known of one node's connection. None means unknown."""

    round_trip_seconds: float | None  # the median of those that it has measured
    download_rate: float | None  # of its fastest recent download
    upload_rate: float | None


class _Sample(NamedTuple):
    at: float
    round_trip_seconds: float
    delay_seconds: float


class Network:
    def __init__(self, me: str, now: Callable[[], float] = time.monotonic) -> None:
        self.me = me
        self._now = now
        self._lock = threading.RLock()
        self._samples: _Recent[deque[_Sample]] = _Recent(ROUND_TRIP_MEMORY_SECONDS, now)
        self._reports: _Recent[LinkReport] = _Recent(ROUND_TRIP_MEMORY_SECONDS, now)
        self._rates_from: _Recent[float] = _Recent(RATE_MEMORY_SECONDS, now)
        self._rates_to: _Recent[float] = _Recent(RATE_MEMORY_SECONDS, now)
        self._doubted_until = -math.inf

    # -- questions -----------------------------------------------------------------------------------------------------

    def round_trip(self, a: str, b: str) -> float | None:
        """In seconds. If neither node has measured it, this is the shortest known way through a third node."""
        if a == b:
            return 0.0
        with self._lock:
            measured = self._between(a, b)
            return self._through_third(a, b) if measured is None else measured

    def is_far(self, node: str) -> bool:
        """Whether the node is known to be far from this one."""
        return (self.round_trip(self.me, node) or 0.0) >= FAR_SECONDS

    def delay(self, peer: str) -> float:
        """The longest that the network has recently delayed an exchange with the peer, as when a link is full."""
        with self._lock:
            samples = self._samples.get(peer)
            if samples:
                return max(sample.delay_seconds for sample in samples)
            return self.round_trip(self.me, peer) or 0.0

    def rate(self, source: str, target: str) -> float | None:
        """In bytes per second: that of this node's last transfer with the other, or else the best that the other has
        reached with anybody. This node's transfers with third nodes say nothing, since those may be the slow ones."""
        with self._lock:
            if source == self.me:
                return self._rates_to.get(target) or self.links_of(target).download_rate
            if target == self.me:
                return self._rates_from.get(source) or self.links_of(source).upload_rate
            ends = (self.links_of(source).upload_rate, self.links_of(target).download_rate)
        return min(filter(None, ends), default=None)

    def rate_from(self, source: str) -> float | None:
        """That of this node's own last download from the source."""
        with self._lock:
            return self._rates_from.get(source)

    def transfer_seconds(self, source: str, target: str, size_bytes: int) -> float:
        """An estimate, which is optimistic where nothing is known."""
        rate = self.rate(source, target) or ASSUMED_RATE
        return self._start_seconds(source, target, size_bytes) + size_bytes / rate

    def remoteness(self, node: str) -> int:
        """A coarse rank, which is 0 for all nodes of a fast network. A slow node ranks behind every far one."""
        steps = min(int((self.round_trip(self.me, node) or 0.0) / FAR_SECONDS), MOST_STEPS - 1)
        rate = self._download_rate(node)
        is_slow = rate is not None and megabits(rate) < SLOW_MEGABITS
        return 2 * (steps + MOST_STEPS * is_slow) + self.is_doubted(node)

    def _download_rate(self, node: str) -> float | None:
        with self._lock:
            if node == self.me and not self._rates_from.items():
                return None  # saves building the own report for each placement
        return self.links_of(node).download_rate

    def is_doubted(self, node: str) -> bool:
        """Whether a client's upload to the node was slow, and nothing else is known of its downloads. The client may be
        the slow end, so this only breaks the last tie, and is not shown."""
        with self._lock:
            if node == self.me:
                return self._now() < self._doubted_until and not self._rates_from.items()
            report = self._reports.get(node)
        return report is not None and report.is_doubted

    def links_of(self, node: str) -> NodeLinks:
        report = self.own_report() if node == self.me else self.report_of(node)
        if report is None:
            return NodeLinks(None, None, None)
        round_trips_ms = report.round_trips_ms.values()
        typical = statistics.median_low(round_trips_ms) / 1000 if round_trips_ms else None
        return NodeLinks(typical, report.download_rate or None, report.upload_rate or None)

    def measured_round_trips(self) -> list[tuple[str, str, float]]:
        """Those that this node has measured and those that others have reported, each with its two nodes."""
        with self._lock:
            own = [(self.me, peer, _shortest(samples)) for peer, samples in self._samples.items()]
            reports = self._reports.items()
        return own + [(node, peer, ms / 1000) for node, report in reports for peer, ms in report.round_trips_ms.items()]

    # -- observations --------------------------------------------------------------------------------------------------

    def observe_round_trip(self, peer: str, seconds: float, delay_seconds: float = 0.0) -> None:
        """`delay_seconds` also counts a sudden queue or a lost packet."""
        with self._lock:
            now = self._now()
            samples = self._samples.get(peer) or deque(maxlen=SAMPLES)
            samples.append(_Sample(now, seconds, max(seconds, delay_seconds)))
            while samples[0].at < now - SAMPLE_SECONDS:
                samples.popleft()
            self._samples.put(peer, samples)

    def observe_transfer(self, source: str, target: str, size_bytes: int, seconds: float) -> None:
        """Records a transfer from or to this node, or the part of one that has arrived."""
        if size_bytes < LEAST_TRANSFER_BYTES or source == target or self.me not in (source, target):
            return
        rates, peer = (self._rates_to, target) if source == self.me else (self._rates_from, source)
        steady_seconds = max(seconds - self._start_seconds(source, target, size_bytes), seconds / 2, 1e-3)
        rate = size_bytes / steady_seconds
        with self._lock:
            # A short transfer shows only that the link is at least this fast.
            if steady_seconds >= LEAST_SLOW_SECONDS or rate >= (rates.get(peer) or FAST_RATE):
                rates.put(peer, rate)

    def observe_client_upload(self, size_bytes: int, seconds: float) -> None:
        if size_bytes < LEAST_TRANSFER_BYTES:
            return
        if megabits(size_bytes) >= SLOW_MEGABITS * seconds:
            self._doubted_until = -math.inf
        elif seconds >= LEAST_SLOW_SECONDS:
            self._doubted_until = self._now() + RATE_MEMORY_SECONDS

    # -- what gossip carries -------------------------------------------------------------------------------------------

    def own_report(self, is_voter: Callable[[str], bool] = lambda peer: False) -> LinkReport:
        """It has the round trips to the voters, and to as many other nodes as fit."""
        with self._lock:
            seconds = {peer: _shortest(samples) for peer, samples in self._samples.items()}
            download_rate = _own_rate(self._rates_from, seconds)
            upload_rate = _own_rate(self._rates_to, seconds)
        nearest_first = sorted(seconds, key=seconds.__getitem__)
        peers = [peer for peer in nearest_first if is_voter(peer)][:MAX_PEERS]
        peers += _near_and_far([peer for peer in nearest_first if not is_voter(peer)], MAX_PEERS - len(peers))
        round_trips_ms = {peer: min(round(seconds[peer] * 1000), MAX_ROUND_TRIP_MS) for peer in peers}
        return LinkReport(self.me, round_trips_ms, download_rate, upload_rate, self.is_doubted(self.me))

    def report_of(self, node: str) -> LinkReport | None:
        with self._lock:
            return self._reports.get(node)

    def observe_report(self, report: LinkReport) -> None:
        if report.node != self.me:
            with self._lock:
                self._reports.put(report.node, report)

    def _between(self, a: str, b: str) -> float | None:
        """The lower of the two nodes' own measurements, since noise only adds time."""
        both = (self._measured_by(a, b), self._measured_by(b, a))
        return min((seconds for seconds in both if seconds is not None), default=None)

    def _through_third(self, a: str, b: str) -> float | None:
        reporter, other = (b, a) if a == self.me else (a, b)
        report = self._reports.get(reporter)
        if report is None:
            return None
        ways = []
        for third, milliseconds in report.round_trips_ms.items():
            rest = self._measured_by(other, third)
            if rest is not None:
                ways.append(milliseconds / 1000 + rest)
        return min(ways, default=None)

    def _measured_by(self, node: str, peer: str) -> float | None:
        if node == self.me:
            samples = self._samples.get(peer)
            return _shortest(samples) if samples else None
        report = self._reports.get(node)
        if report is None or peer not in report.round_trips_ms:
            return None
        return report.round_trips_ms[peer] / 1000

    def _start_seconds(self, source: str, target: str, size_bytes: int) -> float:
        """The round trips of a request, and those in which TCP gathers speed."""
        round_trips = 1 + math.log2(1 + min(size_bytes, LEAST_TRANSFER_BYTES) / FIRST_WINDOW_BYTES)
        return round_trips * (self.round_trip(source, target) or 0.0)


class _Recent(Generic[Value]):
    """A value for each node, which is forgotten `seconds` after it was put."""

    def __init__(self, seconds: float, now: Callable[[], float]) -> None:
        self._seconds = seconds
        self._now = now
        self._entries: OrderedDict[str, tuple[float, Value]] = OrderedDict()  # the oldest first

    def put(self, node: str, value: Value) -> None:
        self._forget()
        self._entries[node] = (self._now(), value)
        self._entries.move_to_end(node)

    def get(self, node: str) -> Value | None:
        entry = self._entries.get(node)
        return None if entry is None or entry[0] < self._now() - self._seconds else entry[1]

    def items(self) -> list[tuple[str, Value]]:
        self._forget()
        return [(node, value) for node, (_, value) in self._entries.items()]

    def _forget(self) -> None:
        limit = self._now() - self._seconds
        while self._entries and next(iter(self._entries.values()))[0] < limit:
            self._entries.popitem(last=False)


def _near_and_far(nearest_first: list[str], count: int) -> list[str]:
    """The nearest nodes show which site a node is at. The rest are taken from all distances, which shows that the
    other sites are different ones."""
    if len(nearest_first) <= count:
        return nearest_first
    far_count = count // 2
    near, rest = nearest_first[: count - far_count], nearest_first[count - far_count :]
    return near + [rest[(number + 1) * len(rest) // far_count - 1] for number in range(far_count)]


def _shortest(samples: deque[_Sample]) -> float:
    return min(sample.round_trip_seconds for sample in samples)


def _own_rate(rates: _Recent[float], round_trips: Mapping[str, float]) -> int:
    """The best of the rates, or 0 if they say nothing about this node's own link.

    Distance and packet loss alone make a transfer slow, which must not keep near nodes from using this one.
    """
    best = max((rate for _, rate in rates.items()), default=0)
    near = {peer for peer, seconds in round_trips.items() if seconds < FAR_SECONDS}
    only_far = all(round_trips.get(peer, 0.0) >= FAR_SECONDS for peer, _ in rates.items())
    if near and only_far and best < FAST_RATE:
        return 0
    return min(int(best), MAX_RATE)
