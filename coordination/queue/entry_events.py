"""Collects the events of one journal entry, and decides which are joined (`Event.also`).

Voters compare a digest of these events, so joining must depend only on the entry and the tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any
from zlib import crc32

import msgpack

from coordination.events import Event, EventType

_JOB, _VALUES = itemgetter(0), itemgetter(slice(1, None))


class EntryEvents:
    """Collects events until `take` is called at the end of the entry."""

    def __init__(self) -> None:
        self._recorded: list[tuple[EventType, dict[str, Any], list[str]]] = []
        self._pack, self._pack_any = msgpack.Packer().pack, msgpack.Packer(unicode_errors="surrogatepass").pack

    def tell(self, type: EventType, job: str, kind: str, **fields: Any) -> None:
        """Adds an event for one job."""
        self._recorded.append((type, {"job": job, "kind": kind, **fields}, []))

    def tell_all(self, type: EventType, jobs: list[str], fields: dict[str, Any]) -> None:
        """Adds the same event for each of these jobs."""
        self._recorded.append((type, {"job": jobs[0], **fields}, jobs[1:]))

    def tell_each(self, type: EventType, names: Sequence[str], rows: Iterable[tuple[Any, ...]]) -> None:
        """Adds an event for each row of (job, values of the named fields). None values are omitted. Consecutive jobs
        with equal values share one event."""
        for values, alike in groupby(rows, _VALUES):
            fields = {name: value for name, value in zip(names, values, strict=True) if value is not None}
            self.tell_all(type, list(map(_JOB, alike)), fields)

    def take(self, now_ms: int, entry: int, digest: int) -> tuple[list[Event], int]:
        """The events since the last call, and the digest with them added."""
        recorded, self._recorded = self._recorded, []
        if not recorded:
            return [], digest
        events = [Event(type, now_ms, fields, entry, also or ()) for type, fields, also in recorded]
        try:
            return events, crc32(self._pack(recorded), digest)
        except UnicodeEncodeError:  # a lone surrogate; the other packer accepts it, but is twice as slow
            return events, crc32(self._pack_any(recorded), digest)
