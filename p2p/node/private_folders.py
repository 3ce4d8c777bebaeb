"""Makes the node's data and logs private at each start, because the user or an earlier release may have made them.

The data folder is closed as a whole. The log folder may be shared, like ``/var/log``, so only the node's files in it
are closed. Their writers keep new ones private (`config.private_files`).
"""

from __future__ import annotations

import stat
from contextlib import suppress
from pathlib import Path

from config.private_files import OF_OTHERS, make_private
from p2p.node.parts import StartError, log
from p2p.raft.storage import lock

LOGS = ("coordination.log*", "work_queue.log*", "p2p.log*", "p2p-*.log*")  # with their rotated copies


def close_logs(folder: Path) -> None:
    """Blocks."""
    for pattern in LOGS:
        for path in folder.glob(pattern):
            make_private(path)


def close_data(folder: Path) -> None:
    """Call while holding the folder's lock. Raises StartError. Blocks."""
    before = folder.stat()
    if not before.st_mode & OF_OTHERS:
        return
    remedy = f"use a folder of the node's own, such as --data-dir {folder}/p2p, and move the node's files there"
    if before.st_mode & stat.S_ISVTX:
        raise StartError(f"the data folder {folder} is shared by all accounts, so it cannot be made private; {remedy}")
    with suppress(OSError):
        folder.chmod(stat.S_IMODE(before.st_mode) & ~OF_OTHERS)
    if not (mode := folder.stat().st_mode) & OF_OTHERS:
        log.info("the data folder %s is now private; its mode was %o", folder, stat.S_IMODE(before.st_mode))
    elif not mode & stat.S_IRWXO:
        return  # its owner has given it to a group
    elif before.st_uid != (folder / lock.NAME).stat().st_uid:
        raise StartError(
            f"the data folder {folder} is open to all accounts, and only its owner (uid {before.st_uid}) can change "
            f"that; give it to the node's user with chown, or {remedy}"
        )
    else:  # its file system has one owner and mode for all files, so no other folder there would be private
        log.warning("other accounts can read %s, because its file system ignores permissions", folder)
