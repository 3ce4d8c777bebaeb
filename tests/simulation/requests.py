"""Simulated clients and workers, and their requests.

They can reach every running node regardless of partitions, because the worst case is a request to a deposed leader.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from p2p.system.ids import NodeId
from tests.simulation import model

if TYPE_CHECKING:
    from tests.simulation.node import Node
    from tests.simulation.world import World

PATIENCE = 0.8  # seconds without a response until the outcome counts as unknown
LONG_PATIENCE = 4.0  # for clients that rely on the node to find the next leader
NEWEST = 3  # number of a client's newest jobs that it may cancel, release or retry
INSTEAD = {"retry": "cancel", "cancel": "retry"}  # a client's next request after a rejection


class Request:
    """A request in flight. `answered` is called once with the outcome, or never if the response is lost."""

    __slots__ = (
        "_world", "answered", "ask", "asked_ms", "bare", "done", "floor", "held", "job", "key", "made", "number", "via",
        "what", "worker"
    )  # fmt: skip

    def __init__(self, world: World, what: str, answered: Callable[[Request, str, Any], None]) -> None:
        self._world, self.what, self.answered = world, what, answered
        self.key = self.ask = self.asked_ms = self.job = self.worker = self.number = 0
        self.bare = False  # whether the caller retries with only the key
        self.held: list[tuple[int, int]] = []
        self.made: model.Command | None = None
        self.via: NodeId | None = None
        self.floor = 0
        self.done = False

    def again(self, ask: int, answered: Callable[[Request, str, Any], None]) -> Request:
        """Return a retry of this request with the request id `ask`."""
        twin = Request(self._world, self.what, answered)
        twin.key, twin.ask, twin.job, twin.asked_ms = self.key, ask, self.job, self.asked_ms
        return twin

    def body(self, node: Node) -> bytes:
        """Encode the command, with the fields that the proposing leader fills in."""
        at, what = node.wall(), self.what
        if what == "submit":
            self._world.jobs += 1
            self.made = model.Submit(at, self.key, self._world.jobs)
        elif what == "claim":
            self.made = model.Claim(at, self.job, self.worker)
        elif what == "finish":
            self.made = model.Finish(at, self.job, self.number, self.worker)
        else:
            self.made = model.ORDERS[what](at, self.job, self.key, self.ask, self.asked_ms)
        return node.machine.body(self.made)

    def answer(self, node: Node, outcome: str, value: Any) -> None:
        """Send the response, through the forwarding node if there is one."""
        if self.done:
            return
        self.done = True
        world = self._world
        if self.via is not None and not world.net.open(node.name, self.via):
            return
        world.after(world.net.delay, self.answered, self, outcome, value)


class Order(Request):
    """A command from the leader itself, which needs no response."""

    __slots__ = ()

    def __init__(self, made: model.Command) -> None:
        self.made = made
        self.done = True

    def body(self, node: Node) -> bytes:
        assert self.made is not None
        return node.machine.body(self.made)

    def answer(self, node: Node, outcome: str, value: Any) -> None:
        pass


class Client:
    """Submits, reads and occasionally releases. Retries unanswered requests through any node with the same key.

    With `profile.forwards` it also cancels and retries jobs, and half of its requests imitate clients other than
    p2pctl, which send no request id and wait longer. The dashboard does not retry those, and `curl` retries with the
    same key.
    """

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name = world, name
        self.rng = world.stream(name)
        self.acked: dict[int, int] = {}  # key -> job
        self.waiting: Request | None = None
        self.again: Request | None = None
        self.instead: tuple[str, int] | None = None
        self.stopped = self.paused = False
        world.after(self.rng.random() * 0.3, self._next)

    def _next(self) -> None:
        if self.stopped and self.again is None:
            return
        if self.paused:
            self.world.after(0.1, self._next)
            return
        world, rng = self.world, self.rng
        if self.again is not None:
            request = self.again.again(self.again.ask, self._answered)
            request.bare = self.again.bare
        else:
            what, job = self._choose()
            world.keys += 1
            request = Request(world, what, self._answered)
            request.key, request.ask, request.job = world.keys, world.keys, job
        self.waiting = request
        up = [node for node in world.nodes.values() if node.up]
        passed_on = world.profile.forwards and request.what != "read"
        if passed_on and self.again is None and (toss := rng.random()) < max(world.profile.bare, 0.5):
            request.ask, request.bare = 0, toss < world.profile.bare
        if request.bare:
            request.asked_ms = int(world.now * 1000) + 1  # set by the receiving node; the clocks agree
        world.after(PATIENCE if request.ask or request.bare else LONG_PATIENCE, self._timeout, request)
        if up:
            node = rng.choice(up)
            world.after(0.001, node.enter, node.take if passed_on else node.ask, request)

    def _choose(self) -> tuple[str, int]:
        """Choose the next request and its job."""
        rng, profile = self.rng, self.world.profile
        toss = rng.random()
        if toss < profile.reads:
            return "read", 0
        if self.instead is not None:
            instead, self.instead = self.instead, None
            return instead
        if profile.forwards and self.acked and rng.random() < 0.6:
            return rng.choice(tuple(model.ORDERS)), rng.choice(list(self.acked.values())[-NEWEST:])
        if toss > 0.93 and self.acked:
            return "release", rng.choice(list(self.acked.values()))
        return "submit", 0

    def _timeout(self, request: Request) -> None:
        if self.waiting is request:
            self._ended(request, "unknown", None)

    def _answered(self, request: Request, outcome: str, value: Any) -> None:
        if self.waiting is request:
            self._ended(request, outcome, value)

    def _ended(self, request: Request, outcome: str, value: Any) -> None:
        self.waiting = None
        self.again = None
        if outcome == "ok":
            if request.what == "submit":
                self.acked[request.key] = value[0]
            if request.what != "read":
                self.world.told(request, value)
            if self.world.profile.forwards and value == model.REFUSED and request.what in INSTEAD:
                self.instead = (INSTEAD[request.what], request.job)
        elif request.what != "read" and (request.ask or request.bare):
            self.again = request
        self.world.note(self.name, f"{request.what} {request.key}: {outcome} {value if value is not None else ''}")
        pause = self.rng.expovariate(1 / self.world.profile.think)
        self.world.after(pause + (0.05 if outcome != "ok" else 0.0), self._next)


class Worker:
    """Claims jobs, renews their leases and finishes them. Drops attempts that the leader reports as stale."""

    def __init__(self, world: World, number: int) -> None:
        self.world, self.number = world, number
        self.rng = world.stream(f"worker {number}")
        self.held: dict[int, tuple[int, float]] = {}  # job -> (attempt, finish time)
        self.stopped = self.paused = False
        self._claiming: Request | None = None
        world.after(self.rng.random() * 0.5, self._claim)
        world.after(self.rng.random() * 0.5, self._renew)

    def _send(self, request: Request) -> None:
        up = [node for node in self.world.nodes.values() if node.up]
        if up:
            node = self.rng.choice(up)
            self.world.after(0.001, node.enter, node.ask, request)

    def _claim(self) -> None:
        if self.stopped:
            return
        self.world.after(0.2 + 0.3 * self.rng.random(), self._claim)
        if len(self.held) < 3 and not self.paused:
            request = Request(self.world, "claim", self._claimed)
            request.worker = self.number
            self._send(request)

    def _claimed(self, request: Request, outcome: str, value: Any) -> None:
        if outcome == "ok" and len(value) == 3 and not self.stopped:
            job, attempt, _ = value
            self.world.note(f"w{self.number}", f"begins {job}, attempt {attempt}")
            self.held[job] = (attempt, self.world.now + self.rng.expovariate(1.0))

    def _renew(self) -> None:
        if self.stopped:
            return
        self.world.after(0.4, self._renew)
        if not self.held or self.paused:
            return
        for job, (attempt, until) in list(self.held.items()):
            if self.world.now >= until:
                request = Request(self.world, "finish", self._finished)
                request.job, request.number, request.worker = job, attempt, self.number
                self._send(request)
        request = Request(self.world, "renew", self._renewed)
        request.worker = self.number
        request.held = [(job, attempt) for job, (attempt, _) in self.held.items()]
        self._send(request)

    def _renewed(self, request: Request, outcome: str, value: Any) -> None:
        if outcome == "ok":
            for job in value:
                known = self.held.get(job)
                if known is not None and (job, known[0]) in request.held:
                    del self.held[job]

    def _finished(self, request: Request, outcome: str, value: Any) -> None:
        if outcome == "ok":
            self.held.pop(request.job, None)
            self.world.told(request, value)
