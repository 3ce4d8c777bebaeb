"""Measures the homes of confined users, and deletes their caches. Blocks.

A job controls everything in its home, so nothing is deleted there. A cache is first moved out, which follows no link.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from p2p.filestore.freeing.cleaner import size_text
from p2p.filestore.freeing.package_caches import Deletable, measure_folder
from p2p.runner.linux.processes import boot_id
from p2p.system import disk_space
from p2p.transfer.durable import delete

CACHE, DELETED, TEMPORARY = ".cache", ".deleted-", ".tmp-"
LARGE_SHARE = 0.1  # of the disk


def temporary_prefix() -> str:
    """Of the users' temporary folders beside the homes. Like ``/tmp``, they last until the machine boots again."""
    return f"{TEMPORARY}{hashlib.sha256(boot_id().encode()).hexdigest()[:4]}-"


def caches(homes: Path, in_use: Callable[[], Collection[str | None]]) -> list[Deletable]:
    """They are evicted like the node's other caches, while their user has no job here."""
    of_other_boots = (home for home in homes.glob(f"{TEMPORARY}*") if not home.name.startswith(temporary_prefix()))
    for left in (*homes.glob(f"{DELETED}*"), *of_other_boots):
        delete(left)
    found = (cache for cache in homes.glob(f"[!.]*/{CACHE}") if not cache.is_symlink())
    return [Deletable(*measure_folder(cache), partial(_delete, cache, in_use)) for cache in found]


def _delete(cache: Path, in_use: Callable[[], Collection[str | None]]) -> bool:
    if str(cache.parent) in in_use():
        return False
    with suppress(OSError):
        delete(cache.rename(cache.parent.with_name(DELETED + secrets.token_hex(4))))
        return True
    return False


def too_large(homes: Path) -> list[str]:
    """A message for each home that takes much of the disk. It has no exact size, because a change is gossiped."""
    with suppress(OSError):
        limit = int(disk_space.usage(homes).total * LARGE_SHARE)
        large = (home for home in sorted(homes.iterdir()) if measure_folder(home)[1].bytes > limit)
        return [
            f"a member's /tmp, {home}, takes more than {size_text(limit)}, and is emptied only after a reboot"
            if home.name.startswith(TEMPORARY)
            else f"the home {home} takes more than {size_text(limit)}, and only its {CACHE} is limited"
            for home in large
        ]
    return []
