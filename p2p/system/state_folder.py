"""The folder in which the client keeps its state, and the lock that concurrent commands take there."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from p2p.system.portable import lock_folder

AGAIN_SECONDS = 0.1
NOTICE_SECONDS = 3_600.0


def path() -> Path:
    """As the XDG specification requires, a relative XDG_STATE_HOME is ignored."""
    base = Path(os.environ.get("XDG_STATE_HOME", ""))
    return (base if base.is_absolute() else Path.home() / ".local/state") / "p2p"


def is_news(notice: str) -> bool:
    """Whether no command has printed this notice in the last hour. Records that one does now."""
    mark = path() / "notices" / hashlib.sha256(notice.encode()).hexdigest()[:16]
    with suppress(OSError):
        if 0 <= time.time() - mark.stat().st_mtime < NOTICE_SECONDS:
            return False
    with suppress(OSError):
        path().mkdir(mode=0o700, parents=True, exist_ok=True)
        mark.parent.mkdir(exist_ok=True)
        mark.touch()
    return True


@contextmanager
def exclusive(place: Path) -> Iterator[None]:
    """Creates the folder, and waits until no other process holds its lock."""
    place.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ExitStack() as stack:
        while True:
            with suppress(BlockingIOError):
                stack.enter_context(lock_folder(place))
                break
            time.sleep(AGAIN_SECONDS)
        yield
