"""What a keeper does for the mounts whose source is inside the job's folder."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def create(mounts: Sequence[Sequence[str]], folder: str) -> None:
    """Creates the mount points inside these mounts. Docker would create them as root, and Apptainer not at all.
    Each of `mounts` is a source and a target."""
    for source, point in inner(mounts, folder):
        with suppress(OSError):  # the engine reports what is in the way
            point.parent.mkdir(parents=True, exist_ok=True)
            if not os.path.lexists(point):
                (point.mkdir if Path(source).is_dir() else point.touch)()


def inner(mounts: Sequence[Sequence[str]], folder: str) -> Iterator[tuple[str, Path]]:
    """The source of each mount whose mount point is in the job's folder, and that point on the host."""
    own = [(source, target) for source, target in mounts if source.startswith(f"{folder}/")]
    for source, target in mounts:
        outer = [mount for mount in own if target.startswith(f"{mount[1]}/")]
        if outer:
            top, at = max(outer, key=lambda mount: len(mount[1]))
            yield source, Path(top + target[len(at) :])


@contextmanager
def pinned(mounts: Sequence[Sequence[str]], folder: str, gid: int) -> Iterator[None]:
    """Takes the directories above these sources from the job's user for the duration. The engine resolves a source as
    root, so that user must not replace a part of it with a link to a private directory. Raises OSError."""
    with ExitStack() as held:
        for source in (Path(source) for source, _ in mounts if source.startswith(f"{folder}/")):
            handle = None
            for name in (folder, *source.relative_to(folder).parts[:-1]):
                handle = os.open(name, _FOLDER, dir_fd=handle)
                held.callback(_give_back, handle, os.fstat(handle))
                os.fchown(handle, 0, gid)
                os.fchmod(handle, 0o750)
            if stat.S_ISLNK(os.lstat(source.name, dir_fd=handle).st_mode):
                raise PermissionError(f"{source} is a link, and cannot be mounted")
        yield


def are_made(pid: int, mounts: Sequence[Sequence[str]], folder: str) -> bool:
    """Whether the engine has made the `pinned` mounts for this process. Other jobs have the same user, so that alone
    does not identify the container's init."""
    if not any(source.startswith(f"{folder}/") for source, _ in mounts):
        return True
    with suppress(OSError):
        roots = (line.split()[3] for line in Path(f"/proc/{pid}/mountinfo").read_bytes().splitlines())
        is_own_namespace = Path(f"/proc/{pid}/uid_map").read_bytes() != Path("/proc/self/uid_map").read_bytes()
        return not is_own_namespace and any(os.fsencode(f"/{Path(folder).name}/") in root for root in roots)
    return False


def _give_back(handle: int, before: os.stat_result) -> None:
    os.fchmod(handle, stat.S_IMODE(before.st_mode))
    os.fchown(handle, before.st_uid, before.st_gid)
    os.close(handle)
