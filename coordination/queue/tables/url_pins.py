"""The table ``url_pins``: the content that a job's URL inputs had when its first attempt checked them.

A job or an array has one row for each URL. Its later attempts, members and ranks get that content, or fail. The row
also outlasts a retry by hand, because that attempt continues from the snapshots of the earlier ones.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Sequence
from typing import NamedTuple

from coordination.queue import specs
from coordination.queue.commands import PinUrl
from coordination.queue.rows import RunStatement

MAX_MARK_CHARS = 8_000
_ROOT = re.compile(r"[0-9a-f]{64}")
_NUMBER = "SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?1"
_ROW = f"SELECT root, mark, is_trusted FROM url_pins WHERE seq IN ({_NUMBER}) AND url = ?2"  # noqa: S608 - a constant
_NEEDED = """
    SELECT DISTINCT root FROM url_pins WHERE root IN (SELECT value FROM json_each(?)) AND is_trusted AND (
        EXISTS (SELECT 1 FROM jobs WHERE seq = url_pins.seq AND state NOT IN ('completed', 'failed', 'cancelled'))
        OR EXISTS (SELECT 1 FROM arrays WHERE seq = url_pins.seq AND finished_ms IS NULL)
    )
"""


class UrlPin(NamedTuple):
    """The tree of a URL's content, and the `mark` by which the server knows that version.

    An untrusted node may name any tree. Other nodes therefore only compare its pin with their own downloads.
    """

    root: str
    mark: str
    is_trusted: bool = True

    def is_valid(self) -> bool:
        return bool(_ROOT.fullmatch(self.root)) and self.mark.isascii() and len(self.mark) <= MAX_MARK_CHARS


def key_of(url: str) -> str:
    """A URL may hold a password, so the table has its digest."""
    return hashlib.sha256(json.dumps(url).encode()).hexdigest()[:32]


def add(run: RunStatement, command: PinUrl) -> None:
    for (seq,) in run(_NUMBER, (command.id,)).fetchall():
        row = (seq, command.url, command.root, command.mark, command.is_trusted)
        run("INSERT OR IGNORE INTO url_pins VALUES (?, ?, ?, ?, ?)", row)


class UrlReads:
    """On the connection of a `QueueReader`."""

    def __init__(self, run: RunStatement) -> None:
        self._run = run

    def owner(self, id: str, url: str) -> str | None:
        """The id of the job's array, or its own. None unless it is a job with this input."""
        for (stored,) in self._run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchall():
            if any(given.get("url") == url for given in specs.parsed(stored).get("inputs", {}).values()):
                return id.partition(".")[0]
        return None

    def pinned(self, owner: str, url: str) -> UrlPin | None:
        rows = self._run(_ROW, (owner, key_of(url))).fetchall()
        return next((UrlPin(root, mark, bool(is_trusted)) for root, mark, is_trusted in rows), None)

    def needed(self, roots: Sequence[str]) -> set[str]:
        """Those of the trees that an unfinished job or array has pinned."""
        return {root for (root,) in self._run(_NEEDED, (json.dumps(list(roots)),)).fetchall()}
