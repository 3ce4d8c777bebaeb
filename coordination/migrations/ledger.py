"""The deliveries into a followed folder (`p2p.features.components.delivery.ledger`).

Release 0.4.0 kept them as one record in the file `FILE`, without sizes and modes.
"""

from __future__ import annotations

import stat
from typing import Any

FILE = "ledger"
_FROM_SNAPSHOT = 0  # `StateOrigin.SNAPSHOT`
_WHOLE = 0  # `FileChangeKind.WHOLE`


def upgraded(old: Any) -> tuple[dict[str, Any], dict[bytes, Any]]:
    """The serials and the rows, as a record of ``deliveries`` has them. Raises what unpacking a corrupt one raises."""
    versions, files = old
    serials = {source: (attempt, _FROM_SNAPSHOT, number) for source, (attempt, number) in versions.items()}
    return serials, {name: _row(*file) for name, file in files.items()}


def _row(mtime_ns: int, source: str, content: bytes, saved_ns: int) -> tuple[Any, ...]:
    version = ([(0, content)], stat.S_IFREG, saved_ns, _WHOLE, False, 0, False)
    return source, version, mtime_ns, False, 0, {}
