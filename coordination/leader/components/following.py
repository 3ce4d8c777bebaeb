"""Tells followers the newest state of each source's folder, and keeps its trees for them. Lasts for one term.

Sources announce their *editions* about once a second, so a new leader soon knows them again. For a source without one,
such as a copy that has completed, followers get the tree in its snapshot. See docs/internals/followed-folders.md.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.leader.core import GATHER_MS, LeaderCore
from coordination.leader.term.leases import Lease
from coordination.reads.components import FollowedTree

LATE_SECONDS = 30  # before a warning
MIXED_MS = 60_000  # after this time without a common moment, followers get the newest edition of each rank
UNUSED_MS = 60_000  # a component's editions are forgotten when none of its copies or followers has called for this long
MOST_LATE = 20  # messages in a response
MOST_CHARS = 1_000  # of a message


class StateOrigin(enum.IntEnum):
    """Where a state comes from. Within an attempt, a later kind is preferred."""

    SNAPSHOT = 0
    EDITION = 1
    RESULT = 2  # the last snapshot of a completed attempt


class Serial(NamedTuple):
    """Orders the states of one source."""

    attempt: int
    origin: int
    number: int


FINAL = 1 << 52  # the number of the edition that a completed attempt has left


class Ticket(NamedTuple):
    """A time on the leader's clock. `term` identifies that clock."""

    term: int = 0
    at: int = 0


class Announcement(NamedTuple):
    """A source's newest edition. `number` is 0 if there is none, and `roots` are empty if the leader has them.

    The edition has all the files that the folder had when the source received the `ticket`. It was the settled state
    from `settled_ms` ago until `unchanged_ms` ago. `late` says why newer files have been waiting for long."""

    job: str
    attempt: int
    rank: int
    path: str
    late: str = ""
    number: int = 0
    roots: Sequence[str] = ()
    largest: str = ""  # names its largest new file
    settled_ms: int = 0
    unchanged_ms: int = 0
    ticket: Ticket = Ticket()


class Receipt(NamedTuple):
    """`number` is that of the edition whose roots the leader has."""

    number: int
    ticket: Ticket


class FolderOffer(NamedTuple):
    job: str
    rank: int
    serial: Serial
    roots: Sequence[str]
    node: str = ""
    largest: str = ""

    @classmethod
    def of(cls, tree: FollowedTree) -> FolderOffer:
        origin = StateOrigin.RESULT if tree.is_result else StateOrigin.SNAPSHOT
        return cls(tree.job, tree.rank, Serial(tree.attempt, int(origin), tree.number), [tree.root])

    @property
    def name(self) -> str:
        return f"copy{self.job.partition('.')[2] or 0}" + (f"rank{self.rank}" if self.rank else "")


class Poll(NamedTuple):
    """`has` is by `FolderOffer.name`. It includes the offers of the `busy` sources, which the follower is still
    receiving."""

    job: str
    attempt: int
    path: str
    has: Mapping[str, Serial]
    busy: Sequence[str]


class FollowerNews(NamedTuple):
    """`newer` are the busy sources that have more. A follower that needs its source `must_wait` for later offers."""

    offers: Sequence[FolderOffer] = ()
    newer: Sequence[str] = ()
    late: Sequence[str] = ()
    must_wait: bool = False


class _Heard(NamedTuple):
    announcement: Announcement
    node: str
    at: int

    @property
    def offer(self) -> FolderOffer:
        said = self.announcement
        serial = Serial(said.attempt, int(StateOrigin.EDITION), said.number)
        return FolderOffer(said.job, said.rank, serial, said.roots, self.node, said.largest)


@dataclass
class _Copy:
    """One attempt of a source. `common` are the last editions that its ranks had at the same moment."""

    attempt: int
    common_at: int
    common: Sequence[_Heard] = ()
    newest: dict[int, _Heard] = field(default_factory=dict)  # by rank


@dataclass
class _Folder:
    used_at: int = 0
    copies: dict[str, _Copy] = field(default_factory=dict)


@dataclass
class _Follower:
    since: int
    told: dict[str, FolderOffer] = field(default_factory=dict)  # by name


class Following:
    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._folders = defaultdict[tuple[str, str], _Folder](_Folder)  # by the component's id and the path
        self._followers: dict[tuple[str, str, int, str], _Follower] = {}  # by worker, job, attempt and path

    def _copies(self, component: str, path: str) -> dict[str, _Copy]:
        folder = self._folders[component, path]
        folder.used_at = self._leader.mono_ms()
        return folder.copies

    def _follower(self, worker: str, job: str, attempt: int, path: str) -> _Follower:
        return self._followers.setdefault((worker, job, attempt, path), _Follower(self._leader.mono_ms()))

    # -- sources -------------------------------------------------------------------------------------------------------

    async def announce(self, worker: str, announcement: Announcement) -> Receipt:
        leader = self._leader
        leader.check_leads()
        now = leader.mono_ms()
        ticket = Ticket(leader.took_over_ms, now)
        job, attempt, rank, path = announcement[:4]
        lease = leader.leases.of_attempt(worker, job, attempt)
        if lease is None or lease.component is None or path not in lease.component.get("followed", ()):
            return Receipt(announcement.number, ticket)
        copies = self._copies(job.partition(".")[0], path)
        if job not in copies or copies[job].attempt != attempt:
            copies[job] = _Copy(attempt, now)
        copy = copies[job]
        announcement = _completed(announcement, copy.newest.get(rank))
        copy.newest[rank] = _Heard(announcement, worker, now)
        ranks = [heard for heard in copy.newest.values() if heard.announcement.number]
        is_complete = len(ranks) == len(copy.newest) >= len(leader.leases.members(job))
        if is_complete and (_have_common_moment(ranks) or now - copy.common_at >= MIXED_MS):
            copy.common = sorted(ranks, key=lambda heard: heard.announcement.rank)
            copy.common_at = now
        return Receipt(announcement.number, ticket)

    # -- followers -----------------------------------------------------------------------------------------------------

    async def news(self, worker: str, poll: Poll) -> FollowerNews:
        leader = self._leader
        leader.check_leads()
        lease = leader.leases.of_attempt(worker, poll.job, poll.attempt)
        found = await leader.ask(lambda reader: reader.followed(poll.job, poll.path)) if lease else None
        if lease is None or found is None:
            return FollowerNews()
        follower = self._follower(worker, *poll[:3])
        copies = self._copies(found.component, poll.path)
        snapshots = defaultdict[str, list[FolderOffer]](list)
        for tree in self._present(found.trees):
            snapshots[tree.job].append(FolderOffer.of(tree))
        offers = []
        newer = []
        for id in dict.fromkeys([*snapshots, *copies]):
            new = [offer for offer in self._best(id, copies.get(id), snapshots[id]) if _lacks(poll, offer)]
            if new and id in poll.busy and new[0].serial.attempt == poll.has.get(new[0].name, new[0].serial).attempt:
                newer.append(id)
            else:
                offers += new
        follower.told |= {offer.name: offer for offer in offers}
        running = {id: copy for id, copy in copies.items() if self._runs(id, copy)}
        late = list(self._late(lease, poll.path, running))[:MOST_LATE]
        return FollowerNews(offers, newer, late, self._must_wait(lease, poll.path, running, follower.since))

    def _present(self, trees: Sequence[FollowedTree]) -> list[FollowedTree]:
        """Leaves out the copies of which a tree is known to be missing."""
        missing = {tree.job for tree in trees if self._leader.files.absence(tree.root)}
        return [tree for tree in trees if tree.job not in missing]

    def _runs(self, id: str, copy: _Copy) -> bool:
        lease = self._leader.leases.by_job.get(id)
        return lease is not None and lease.attempt == copy.attempt

    def _best(self, id: str, copy: _Copy | None, snapshot: Sequence[FolderOffer]) -> Sequence[FolderOffer]:
        """A snapshot has each file in one piece, and lacks the open ones, so it serves only if no edition will."""
        if copy is None:
            return () if self._is_gathering() and id in self._leader.leases.by_job else snapshot
        editions = [heard.offer for heard in copy.common]
        if snapshot and snapshot[0].serial.attempt > copy.attempt:
            return snapshot
        is_final = bool(editions) and all(offer.serial.number == FINAL for offer in editions)
        if not is_final and snapshot and snapshot[0].serial[:2] == (copy.attempt, StateOrigin.RESULT):
            return snapshot
        if self._runs(id, copy):
            return editions or [offer for offer in snapshot if offer.serial.attempt < copy.attempt]
        is_recent = self._leader.mono_ms() - copy.common_at < GATHER_MS  # its node may not have reported the trees yet
        is_held = all(self._leader.files.holders(root) for offer in editions for root in offer.roots)
        return editions if editions and (is_recent or is_held) else snapshot

    def _is_gathering(self) -> bool:
        return self._leader.led_for_seconds() * 1000 < GATHER_MS

    def _must_wait(self, lease: Lease, path: str, running: Mapping[str, _Copy], since: int) -> bool:
        """The follower first polls after the components that it needs have become ready."""
        assert lease.component is not None
        if self._is_gathering():
            return True
        if lease.component["follow"][path] not in lease.component["needs"]:
            return False
        tickets = [heard.announcement.ticket for copy in running.values() for heard in copy.common]
        is_current = all(ticket.term == self._leader.took_over_ms and ticket.at >= since for ticket in tickets)
        return not (is_current and all(copy.common for copy in running.values()))

    def _late(self, lease: Lease, path: str, running: Mapping[str, _Copy]) -> Iterator[str]:
        assert lease.component is not None
        limit = self._leader.mono_ms() - LATE_SECONDS * 1000
        for id, copy in running.items():
            name = lease.component["follow"][path] + "".join(id.partition(".")[1:])
            reasons = [heard.announcement.late for heard in copy.newest.values() if heard.announcement.late]
            silent = [heard for heard in copy.newest.values() if heard.at <= limit]
            reasons += [f"{heard.node} does not respond" for heard in silent if self._leader.leases.of(heard.node, id)]
            if not reasons and len(copy.newest) > 1 and copy.common_at <= limit:
                reasons = ["the ranks are not all between two saves"]
            yield from (f"at {name}, {reason}" for reason in reasons)

    def roots(self, node: str | None = None) -> set[str]:
        """The trees that this node may be downloading. Without one, those of all nodes and the newest editions."""
        leader = self._leader
        self._followers = {key: it for key, it in self._followers.items() if leader.leases.of_attempt(*key[:3])}
        offers = [offer for key, it in self._followers.items() if node in (None, key[0]) for offer in it.told.values()]
        for key, folder in list(self._folders.items()):
            if leader.mono_ms() - folder.used_at >= UNUSED_MS:
                del self._folders[key]
            elif node is None:
                for copy in folder.copies.values():
                    offers += [heard.offer for heard in (*copy.common, *copy.newest.values())]
        return {root for offer in offers for root in offer.roots}


def _completed(announcement: Announcement, before: _Heard | None) -> Announcement:
    """With the roots that were announced before, or without an edition if those are not known."""
    announcement = announcement._replace(late=announcement.late[:MOST_CHARS], largest=announcement.largest[:MOST_CHARS])
    if announcement.roots:
        return announcement
    if before is not None and before.announcement.number == announcement.number:
        return announcement._replace(roots=before.announcement.roots)
    return announcement._replace(number=0)


def _have_common_moment(ranks: Sequence[_Heard]) -> bool:
    since = max(heard.at - heard.announcement.settled_ms for heard in ranks)
    changing = [heard for heard in ranks if heard.announcement.number != FINAL]
    return len(ranks) == 1 or all(since <= heard.at - heard.announcement.unchanged_ms for heard in changing)


def _lacks(poll: Poll, offer: FolderOffer) -> bool:
    has = poll.has.get(offer.name)
    return has is None or (offer.serial > has and (has.number != FINAL or offer.serial.attempt > has.attempt))
