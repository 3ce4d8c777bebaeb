"""Makes the driver's paths lead to a member's own directories.

A driver passes absolute paths to its tasks, such as its ``$P2P_OUTPUT_DIR``. On another host the attempt's folder has
another path, and often another user. Two mechanisms close the gap:

- `worker_site.sitecustomize` translates paths in the Python processes of the worker.
- A symbolic link at the driver's path serves native code. If this user cannot create the link, native code cannot
  create that directory either, so it fails with an error and loses no file silently.

A member that can write to the driver's real folder, on the same machine or a shared file system, uses that folder.
"""

from __future__ import annotations

import json
import os
import secrets
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from p2p.features.engines.job import EngineMember
from p2p.features.engines.worker_site import sitecustomize


def describe(member: EngineMember) -> dict[str, str]:
    """The paths of rank 0, for the other members. The marker file identifies the folder, which its path does not."""
    marker = f"engine-{secrets.token_hex(8)}"
    (member.folder / marker).touch()
    return {"folder": str(member.folder), "cwd": str(Path.cwd()), "marker": marker}


@contextmanager
def redirected(member: EngineMember, driver: Mapping[str, Any], env: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yields the worker's environment `env` with the translation added. `driver` is the result of `describe`.
    Fails the member if its tasks created a directory of the driver after all."""
    own = [str(member.folder), str(Path.cwd())]
    is_shared = os.access(f"{driver['folder']}/{driver['marker']}", os.W_OK)
    theirs = own if is_shared else [driver["folder"], driver["cwd"]]
    search_path = [str(Path(sitecustomize.__file__).parent), env.get("PYTHONPATH", os.environ.get("PYTHONPATH"))]
    with _linked(Path(theirs[0]), member.folder):
        absent = [path for path in theirs if not os.path.lexists(path)]
        yield {
            **env,
            "PYTHONPATH": os.pathsep.join(filter(None, search_path)),
            sitecustomize.VARIABLE: json.dumps(list(zip(theirs, own, strict=True))),
        }
        for path in absent:
            if os.path.isdir(path) and not os.path.islink(path):  # noqa: PTH112, PTH114 - these never raise
                sys.exit(f"p2p-engine: tasks wrote to {path} on {member.node}, which is not kept; use $P2P_OUTPUT_DIR")


@contextmanager
def _linked(link: Path, target: Path) -> Iterator[None]:
    """Creates the link and its parents if the path is free and this user may, and removes them afterwards."""
    with ExitStack() as undo:
        with suppress(OSError):
            for parent in reversed(link.parents):
                with suppress(FileExistsError):
                    if not parent.is_dir():
                        parent.mkdir()
                        undo.callback(_remove, parent)
            link.symlink_to(target)
            undo.callback(_remove, link)
        yield


def _remove(path: Path) -> None:
    with suppress(OSError):  # another job has its link in this directory
        if path.is_symlink():
            path.unlink()
        else:
            path.rmdir()
