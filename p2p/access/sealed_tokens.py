"""The file in which a node keeps rotated cluster tokens, because its token file may be read-only or a variable.

The list of tokens is encrypted once with each of them. Whichever of them the node is started with opens the file, and
the data directory alone reveals none.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Sequence
from pathlib import Path

from config.atomic_files import write_private
from p2p.access.cluster_token import ClusterToken
from p2p.access.secret_keys import decrypt, encrypt, key_from

log = logging.getLogger(__name__)

FILE = "cluster_token.sealed"


def read(folder: Path, configured: str) -> list[str]:
    """The stored tokens, oldest first, or none if `configured` is not among them. Blocks."""
    try:
        boxes = (folder / FILE).read_text(encoding="ascii").split()
    except FileNotFoundError:
        return []
    except (OSError, ValueError) as error:
        log.warning("%s is unreadable (%s); this node uses the token that it was started with", folder / FILE, error)
        return []
    key = key_from(configured, FILE)
    return next((json.loads(clear) for box in boxes if (clear := decrypt(key, box, FILE)) is not None), [])


async def remember(token: ClusterToken, folder: Path, new: str) -> None:
    """Stores a token durably, and only then lets the node use it. Raises OSError."""
    async with token.saving:
        if new not in token.known:
            known = token.known_with(new)
            await asyncio.to_thread(_write, folder, known)
            token.restore(known)


def _write(folder: Path, tokens: Sequence[str]) -> None:
    clear = json.dumps(tokens).encode()
    write_private(folder / FILE, "\n".join(encrypt(key_from(token, FILE), clear, FILE) for token in tokens).encode())
