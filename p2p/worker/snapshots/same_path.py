"""Lets an attempt see its folder at the absolute path that the files of an earlier attempt or run name. Blocks.

The folder is mounted there if the job and the host allow that. Otherwise the job gets a warning, and a resumed attempt
gets links if possible. The path of another run gets no links, because concurrent jobs would share them.

Everything here is done with the permissions of the job's user, because a job or its submitter can forge the paths. A
confined job cannot forge those of its attempts (`folder_paths`), its submitter can name only places for attempts, and
it gets no path at which another of its user's jobs could redirect the node.

Whatever rules out overlays also rules out the mount. A container engine runs as root, so it gets no path inside a
directory that the container shares with the host.

The node keeps using the real path. It recognizes the job's processes by ``P2P_HOST_JOB_DIR``, and their files by inode.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.limits import INPUT_MODE
from p2p.job_folder import folder_paths
from p2p.job_folder.folder_layout import CHECKPOINT_FILE
from p2p.job_folder.folder_paths import FolderView
from p2p.job_folder.folder_scan import open_quietly
from p2p.job_folder.small_files import read_end
from p2p.snapshots import names
from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.listing.places import SnapshotPlaces, user_path
from p2p.snapshots.restored import Contents
from p2p.system.job_user import acting
from p2p.system.reach import Reach
from p2p.transfer.tree import shown
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.paths import KERNEL
from p2p.worker.folders import overlays
from p2p.worker.workspace import mount_rules

SCRIPT_BYTES = 64 << 10
ASIDE = ".earlier"  # the suffix of an earlier attempt's directory that a link has replaced
_STORAGE = re.compile(r"\.?p2p-jobs-[0-9a-f]{16}")  # see `p2p.filestore.storing.job_storage`

SMALL_BYTES, MOST_SMALL_FILES = 64 << 10, 4_000
# A larger file is read at both ends. The pickle of `torch.save` is at the start of its file, and is not compressed.
END_BYTES, MOST_LARGE_BYTES = 4 << 20, 256 << 20
MOST_RUNS = 64  # paths of an upload that are searched for
_TABLES = (b"csv", b"tsv", b"jsonl", b"ndjson")  # written like logs, but they may list files that the program reads


def arrange(job: LocalJob, contents: Contents, *, is_alone: bool) -> list[JobWarning]:
    """Sets `job.launch.view`. Returns the warnings. `is_alone`: no earlier attempt of the job is still at work on
    this node. Raises OSError."""
    job.launch.view = None
    named, uploaded = _find_stored_paths(job, contents)
    if not named:
        return []
    own = [path for path in named if path in contents.own_paths and path not in uploaded]
    of_runs = [path for path in named if path in uploaded]
    if not (obstacle := _obstacle(job, view := FolderView(job.directory, tuple(named)), of_runs)):
        with acting(job.user):
            (job.folder / mount_rules.MOUNTS).mkdir(exist_ok=True)
        _record(job, [view.paths[0], job.directory, *own, *of_runs])
        job.launch.view = view
        return []
    _record(job, [job.directory, *own])
    job.outside.stored_paths = of_runs
    linkable = [path for path in own if is_alone and job.launch.container is None and _is_safe(job, path)]
    with acting(job.user):
        linked = tuple(path for path in linkable if _link(job, Path(path)))
    path, file = next(iter(named.items()))
    if path in linked:
        job.launch.view = FolderView(job.directory, linked, is_mounted=False)
    effect = (
        "Links lead from there to the files, but a program that resolves links, as Lightning does, may lose track of "
        "its earlier checkpoints"
        if job.launch.view is not None
        else "A program that uses the stored path may start again, or write files that are not kept"
    )
    text = f"at another path than {path}, which {file} names, because {obstacle}. {effect}"
    return [job_warnings.SNAPSHOT_RESTORED(text, path=path)]


def explain(job: LocalJob, error: str) -> list[JobWarning]:
    """The warnings for an attempt that has failed with `error`."""
    if job.spec.image or not overlays.may_have_caused(error):
        return []
    if (path := job.seen_paths()[0]) == str(job.folder):
        return []
    advice = f"which may have caused this error; try {job.spec.spelling.option('--env', f'{INPUT_MODE}=copy')}"
    return [job_warnings.SNAPSHOT_RESTORED(f"in a private mount at {path}, {advice}", path=path)]


def _record(job: LocalJob, paths: list[str]) -> None:
    with acting(job.user if job.reach is None else None):
        folder_paths.write(job.folder, paths, is_confined=job.reach is not None)


def _is_safe(job: LocalJob, path: str, *, is_uploaded: bool = False) -> bool:
    """Whether the path is that of an attempt, and no confined job can change its parents."""
    if job.confinement is None or job.reach is None:
        return True
    jobs, storage = job.folder.parent, job.confinement.site.homes.parent
    changeable = Reach(write=(*job.reach.write, job.confinement.temporary, *KERNEL))
    parents = [Path(os.path.realpath(parent)) for parent in Path(path).parents]
    is_job_made = any(
        parent != jobs and (parent.parent in (jobs, storage) or changeable.allows(str(parent))) for parent in parents
    )
    return (_is_for_attempts(job, path) if is_uploaded else Path(path).stem == job.id) and not is_job_made


def _is_for_attempts(job: LocalJob, path: str) -> bool:
    """Whether a confined job may have a path that its submitter has chosen: one in this node's directory of attempts,
    or in that of a node with the same installation. The mount then adds nothing to any other directory."""
    jobs, named = job.folder.parent, Path(path).parent
    is_alike = named.name == jobs.name and named.parent.parent == jobs.parent.parent
    return named == jobs or (is_alike and _STORAGE.fullmatch(named.parent.name) is not None)


def _obstacle(job: LocalJob, view: FolderView, of_runs: Collection[str]) -> str:
    """Why the folder cannot be mounted at these paths, or ""."""
    if unsafe := [path for path in view.paths if not _is_safe(job, path, is_uploaded=path in of_runs)]:
        return f"a confined job gets no mount at {unsafe[0]}"
    if job.launch.container is not None:  # the engine would create the mount point on the host, and as root
        shared = (
            top
            for top in (job.directory, *job.launch.container.shared)
            for path in view.paths
            if Path(path).is_relative_to(top)
        )
        return next((f"its container shares {top} with the host" for top in shared), "")
    if (mode := mount_rules.mode_of(job)) == "copy":
        return f"the job has {INPUT_MODE}=copy"
    if mode == "auto" and job.spec.interactive:
        return "a mount could break sudo and ssh in an interactive job"
    if mode == "auto" and (program := overlays.incompatible_program([*job.spec.command, *_script_lines(job)])):
        return f"the command uses {program}"
    problem = overlays.probe_view(view, job.user)
    return problem and f"the host does not allow a mount there ({problem})"


def _script_lines(job: LocalJob) -> Iterator[str]:
    """The lines of the job's batch script and of the shell scripts in its command, without comments."""
    words = " ".join(job.spec.command).split()
    scripts = [job.act(read_end, job.cwd / word, SCRIPT_BYTES) for word in words if word.endswith((".sh", ".bash"))]
    for script in (*scripts, job.spec.slurm.get("script", "") if job.spec.slurm else ""):
        yield from (line.partition("#")[0] for line in script.splitlines())


def _link(job: LocalJob, earlier: Path) -> bool:
    """Makes `earlier` a directory with links to the job's directories. Returns whether that was possible. Only the
    directories of this job's earlier attempt on this node are moved aside."""
    is_own = earlier.parent == job.folder.parent and earlier.stem == job.id
    links = {earlier / target.name: target for target in (job.work, job.outputs_folder, job.checkpoints_folder)}
    with suppress(OSError):
        if not _make_private(earlier, os.geteuid() if job.user is None else job.user.uid):
            return False
        if not is_own and not all(_is_free(link, job) for link in links):
            return False
        for link, target in links.items():
            if link.is_symlink():
                link.unlink()
            elif link.exists():
                link.rename(f"{link}{ASIDE}")
            link.symlink_to(target)
        return True
    return False


def _is_free(link: Path, job: LocalJob) -> bool:
    """Whether nothing is at this path, or only a link that no other node's job uses."""
    return not link.exists() or (link.is_symlink() and link.readlink().parent.parent == job.folder.parent)


def _make_private(folder: Path, uid: int) -> bool:
    """Creates a directory and its parents. Returns False if another user could redirect its path. Raises OSError."""
    owners = (0, uid, Path("/").stat().st_uid)
    for step in (*reversed(folder.parents), folder):
        if not os.path.lexists(step):
            if step.parent == Path("/home"):  # it would keep a future account from getting its home
                return False
            step.mkdir(mode=0o700 if step == folder else 0o755)
        if step.lstat().st_uid not in owners or step.stat().st_uid not in owners:
            return False
    return stat.S_ISDIR(folder.lstat().st_mode)


# -- finding the earlier folders that the job's files name -------------------------------------------------------------


class StoredPaths(NamedTuple):
    named: dict[str, str]  # the paths, the best first, each with a file that contains it
    uploaded: Collection[str]  # the paths that the submitter has listed, whether or not a file names them


class _File(NamedTuple):
    shown: str
    location: bytes
    size: int
    target: bytes | None  # of a link


def _find_stored_paths(job: LocalJob, contents: Contents) -> StoredPaths:
    """Searches the restored files for the paths of earlier attempts, and the uploaded ones for those of other runs.

    The search covers ``checkpoint.json``, the targets of links, the newest small files and both ends of the newest
    large ones. It skips logs, and cannot see into compressed data. It looks for a folder's name alone, because formats
    escape or fold a path, and pickle splits a ``Path``.
    """
    of_attempts = folder_paths.valid(map(os.fsencode, [*contents.own_paths, *contents.other_paths]))
    named = _named(job, of_attempts, _restored(job, contents))
    manifest = uploaded_project.of(job)
    if manifest is None:
        return StoredPaths(named, ())
    of_runs = folder_paths.valid(manifest.paths, MOST_RUNS)
    named |= _named(job, [path for path in of_runs if path not in named], _uploaded(job, manifest.brought))
    return StoredPaths(dict(islice(named.items(), folder_paths.MOST_PATHS - 1)), of_runs)


def _named(job: LocalJob, paths: Sequence[str], files: Iterable[_File]) -> dict[str, str]:
    folders = {path: os.fsencode(Path(path).name) for path in paths if Path(path).name != job.folder.name}
    if not folders:
        return {}
    checkpoint = json.dumps(job.spec.checkpoint).encode()
    found = {name: CHECKPOINT_FILE for name in folders.values() if name in checkpoint}
    found |= job.act(_mentions, files, set(folders.values()))
    return {path: found[name] for path, name in folders.items() if name in found}


def _restored(job: LocalJob, contents: Contents) -> Iterator[_File]:
    """The newest first, and caches last. Results are skipped, because a retry writes them again."""
    places = SnapshotPlaces(job)
    paths = [path for path in contents.entries if places.of(path) and not _is_record(path)]
    paths = [path for path in paths if names.role_of(path) is not names.FileRole.RESULT or places.is_for_resuming(path)]
    for path in sorted(paths, key=lambda path: (path in contents.unreturned, -contents.times.get(path, 0))):
        if (entry := contents.entries[path]).is_link or entry.is_file:
            yield _File(user_path(path), places.locate(path), entry.size, entry.content if entry.is_link else None)


def _uploaded(job: LocalJob, paths: Sequence[bytes]) -> Iterator[_File]:
    top = os.fsencode(job.work) + b"/"
    for path in islice((path for path in paths if not _is_record(b"/" + path)), MOST_SMALL_FILES):
        with suppress(OSError, ValueError):
            if stat.S_ISREG((status := os.lstat(top + path)).st_mode):
                yield _File(shown(path), top + path, status.st_size, None)


def _mentions(files: Iterable[_File], wanted: Collection[bytes]) -> dict[bytes, str]:
    """For each of the `wanted` names that is found, a file or link that contains it."""
    pattern = re.compile(b"|".join(map(re.escape, sorted(wanted, key=len, reverse=True))))
    found: dict[bytes, str] = {}
    for file, data in _samples(list(files)):
        found = dict.fromkeys(pattern.findall(data), file.shown) | found
        if len(found) == len(wanted):
            break
    return found


def _samples(files: Sequence[_File]) -> Iterator[tuple[_File, bytes]]:
    """Links, then small files, then large ones, within the limits."""
    yield from ((file, file.target) for file in files if file.target is not None)
    for file in [file for file in files if file.target is None and file.size <= SMALL_BYTES][:MOST_SMALL_FILES]:
        yield file, _ends(file)
    left = MOST_LARGE_BYTES
    for file in files:
        if file.size > SMALL_BYTES and left > 0:
            left -= min(file.size, 2 * END_BYTES)
            yield file, _ends(file)


def _is_record(path: bytes) -> bool:
    """Whether a file names paths that no program follows, as logs, bytecode and the runs of wandb do."""
    is_log = names.is_log(path) and names.suffix(path) not in _TABLES
    return is_log or path.endswith((b".pyc", b".pid")) or b"/wandb/" in path


def _ends(file: _File) -> bytes:
    """Leaves the access time as it is, because this is not a read by the job."""
    with suppress(OSError), open_quietly(file.location) as handle:
        start = os.pread(handle, min(file.size, END_BYTES), 0)
        if file.size <= END_BYTES:
            return start
        return start + os.pread(handle, END_BYTES, max(file.size - END_BYTES, END_BYTES))
    return b""
