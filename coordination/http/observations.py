"""What a client has observed of the nodes of a login: which was nearest, and how fast each took an upload.

The observations outlive the process in a cache file. They only choose among the login's own nodes, so a file that is
lost, corrupt or overwritten by a concurrent command costs nothing but time.
"""

from __future__ import annotations

import hashlib
import json
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config import user_cache
from config.atomic_files import write_atomically
from coordination.http.endpoint import Endpoint

FORGET_SECONDS = 7 * 86_400.0
SETTLED_SECONDS = 900.0  # how long the entry node is not compared with the others again
NEARER_SECONDS = 0.05  # another node must be this much nearer, because it may lack the files of earlier uploads
SILENT_SECONDS = 1.5  # enough for a far node even if its first packet is lost
MEASURABLE_BYTES = 2 << 20  # a smaller upload measures the round trip, not the rate
FAST_BYTES_PER_SECOND = 8e6
LONG_UPLOAD_SECONDS = 8.0
MUCH_FASTER = 2.0
UNTRIED_EXTRA_SHARE = 0.25  # of an upload; it is wasted if the client's own link is the slow one
MAX_CANDIDATES = 3
LOOPBACK_HOSTS = ("127.0.0.1", "::1", "localhost")


class _Upload(NamedTuple):
    bytes_per_second: float
    at: float


class Observations:
    """`entry` is the node to try first."""

    def __init__(self, nodes: Sequence[Endpoint], file: Path, clock: Callable[[], float] = time.time) -> None:
        self.entry = nodes[0]
        self._nodes = nodes
        self._file = file
        self._clock = clock
        self._chosen_at = 0.0
        self._uploads: dict[Endpoint, _Upload] = {}
        with suppress(OSError, ValueError, TypeError, LookupError, OverflowError, RecursionError):
            self._load()

    def entrants(self) -> list[tuple[Endpoint, float]]:
        """For a `Race`. A tunnel or a slow node competes only if the entry node seems to be dead."""
        is_settled = self._is_younger(self._chosen_at, SETTLED_SECONDS)
        entrants = [(self.entry, 0.0)]
        for node in self._nodes:
            if node != self.entry:
                waits = is_settled or self._is_tunnel(node) or self._is_much_slower(node, self.entry)
                entrants.append((node, SILENT_SECONDS if waits else NEARER_SECONDS))
        return entrants

    def choose(self, node: Endpoint) -> None:
        self.entry = node
        self._chosen_at = self._clock()
        self._save()

    def observe_upload(self, node: Endpoint, size_bytes: int, seconds: float) -> None:
        if size_bytes >= MEASURABLE_BYTES and seconds > 0:
            upload, earlier = _Upload(size_bytes / seconds, self._clock()), self._uploads.get(node)
            if earlier is not None and upload.bytes_per_second * MUCH_FASTER < earlier.bytes_per_second:
                # The links have changed, so the nodes that were slow get another chance.
                least = earlier.bytes_per_second / MUCH_FASTER
                self._uploads = {other: seen for other, seen in self._uploads.items() if seen.bytes_per_second >= least}
            self._uploads = self._uploads | {node: upload}
            self._save()

    def candidates(self, current: Endpoint, size_bytes: int) -> list[tuple[Endpoint, float]]:
        """The nodes that may take an upload sooner than `current`, which lacks `size_bytes` of it. Each comes with the
        most bytes that it may lack. There are none once all nodes have proved about equally slow."""
        uploads = {node: seen for node, seen in self._uploads.items() if self._is_younger(seen.at, FORGET_SECONDS)}
        if not uploads:
            return []
        latest = max(uploads, key=lambda node: uploads[node].at)
        rate = uploads.get(current, uploads[latest]).bytes_per_second
        if rate >= FAST_BYTES_PER_SECOND or size_bytes / rate < LONG_UPLOAD_SECONDS:
            return []
        tried = []
        untried = []
        for node in self._nodes:
            if node == current or self._is_tunnel(node):
                continue
            if node in uploads:
                # The node of the latest upload may have most of this one, even if it is no faster.
                if node == latest or self._is_much_slower(current, node):
                    tried.append((node, size_bytes / rate * uploads[node].bytes_per_second / MUCH_FASTER))
            elif current in uploads:
                untried.append((node, size_bytes * (1 + UNTRIED_EXTRA_SHARE)))
        tried.sort(key=lambda candidate: candidate[1], reverse=True)
        return (tried + untried)[:MAX_CANDIDATES]

    def _is_tunnel(self, node: Endpoint) -> bool:
        """The local port of ``p2pctl fleet tunnel`` accepts a connection immediately, however far its node is."""
        return node.host in LOOPBACK_HOSTS and any(other.host not in LOOPBACK_HOSTS for other in self._nodes)

    def _is_much_slower(self, node: Endpoint, other: Endpoint) -> bool:
        if node not in self._uploads or other not in self._uploads:
            return False
        return self._uploads[node].bytes_per_second * MUCH_FASTER < self._uploads[other].bytes_per_second

    def _is_younger(self, at: float, seconds: float) -> bool:
        return 0 <= self._clock() - at < seconds

    def _load(self) -> None:
        stored = json.loads(self._file.read_bytes())
        by_address = {node.address: node for node in self._nodes}
        if self._is_younger(stored["chosen_at"], FORGET_SECONDS):
            self.entry = by_address[stored["entry"]]
            self._chosen_at = stored["chosen_at"]
        for address, rate, at in stored["uploads"]:
            if 0 < rate < math.inf and self._is_younger(at, FORGET_SECONDS):
                self._uploads[by_address[address]] = _Upload(float(rate), at)

    def _save(self) -> None:
        uploads = [[node.address, *seen] for node, seen in self._uploads.items() if node in self._nodes]
        text = json.dumps({"entry": self.entry.address, "chosen_at": self._chosen_at, "uploads": uploads})
        with suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(self._file, text.encode())


def stored_for(nodes: Sequence[Endpoint]) -> Observations | None:
    """The observations in the user's cache folder, or None for a user without a home folder."""
    try:
        cache = user_cache.folder()
    except RuntimeError:
        return None
    name = hashlib.sha256(ascii([node.url for node in nodes]).encode()).hexdigest()[:16]
    return Observations(nodes, cache / "logins" / f"{name}.json")
