"""Deletes the cluster's credentials and its queue from a host that was removed, and on request its users' files."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
from pathlib import Path

from p2p.deploy.onhost import apparmor, processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError

CREDENTIALS = ("token", "node.pem", "ca.pem", "env", "cluster.yaml")
# Job folders, stored files and the runner's results are not listed, because this host may have the only copy.
DATA = (
    "state.*",
    "snapshots",
    "raft.db*",
    "access.*",
    "cluster_token.*",
    "job-credentials.key",
    "members.json",
    "voter_levels.json",
    "ca.pem",
    "voter.wish",
    "jobs_file.json",
)
# Both folders may be shared with other programs, so only these names are deleted.
USER_DATA = (
    *("files", "jobs", "jobs.earlier*", "setup", "uv-cache", "runner", "gpus.db*", "alerts.json"),
    # These are in the storage folder, if the node has one.
    *("homes", "home-[0-9]*", "uv-cache-[0-9]*", "hf-cache", "image-files", "image-drafts", "private-images"),
)
LOGS = ("p2p.log*", "coordination.log*", "work_queue.log*")
LINKS = (
    "jobs",
    "setup",
    "uv-cache",
    "files/folders",
)  # may lead to a storage folder of `p2p.filestore.storing.job_storage`


def erase(host: LocalHost, cluster: str, files: bool = False) -> JsonObject:
    """Raises OrderError, and deletes nothing, if the node runs or its data belongs to another cluster.

    With `files`, also deletes stored files, job folders and logs. ``command`` is a shell command that deletes those
    that remain, and ``linked`` lists the folders that links made by hand lead to, which are never deleted.
    ``profile_command`` removes the AppArmor profile, if that needs a password.
    """
    if processes.lock_holder(host.data / "node.lock") is not None:
        raise OrderError("its node is running again")
    if _cluster_of(host.data / "raft.db") not in ("", cluster):
        raise OrderError(f"{host.data} belongs to another cluster, and was left as it is")
    for name in CREDENTIALS:
        (host.dir / "config" / name).unlink(missing_ok=True)
    for path in (path for pattern in DATA for path in sorted(host.data.glob(pattern))):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    paths, linked = _user_files(host)
    if files and paths:
        subprocess.run(_delete_command(paths), shell=True, capture_output=True, check=False)  # noqa: S602 - quoted
        paths = [path for path in paths if os.path.lexists(path)]
    return {
        "command": _delete_command(paths) if paths else None,
        "linked": linked,
        "profile_command": apparmor.remove_profile(host),
    }


def _user_files(host: LocalHost) -> tuple[list[Path], list[str]]:
    """The node's own files and folders that hold users' data, and the targets of other links among them."""
    paths = [path for pattern in USER_DATA for path in sorted(host.data.glob(pattern))]
    paths += [path for pattern in LOGS for path in sorted(host.logs.glob(pattern))]
    targets = [path.resolve() for path in {*paths, *(host.data / name for name in LINKS)} if path.is_symlink()]
    storage = {target.parent for target in targets if _is_storage_of(target.parent, host.data)}
    linked = sorted(str(target) for target in targets if target.parent not in storage and target.exists())
    return [*sorted(storage), *(path for path in paths if not path.is_symlink())], linked


def _is_storage_of(folder: Path, data: Path) -> bool:
    """A storage folder names its data folder in a file. A copy of a data folder has links to that of its original."""
    with contextlib.suppress(OSError, ValueError):
        if folder.name.lstrip(".").startswith("p2p-jobs-"):
            return Path(os.fsdecode((folder / "data").read_bytes())).samefile(data)
    return False


def _delete_command(paths: list[Path]) -> str:
    """Jobs leave read-only folders. Files keep their mode, since they may be hard links to files elsewhere."""
    names = shlex.join(map(str, paths))
    return f'(set -- {names}; find "$@" -type d -not -perm -700 -exec chmod u+rwx {{}} ";"; rm -rf "$@")'


def _cluster_of(journal: Path) -> str:
    """The id of the journal's cluster, or an empty string if it has none or is unreadable."""
    try:
        import sqlite3  # a Python may have been built without it
    except ImportError:
        return ""
    uri = f"{journal.as_uri()}?mode=ro"
    with contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(uri, uri=True)) as database:
        return str((database.execute("SELECT value FROM meta WHERE key = 'cluster'").fetchone() or [""])[0])
    return ""
