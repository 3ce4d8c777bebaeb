"""Lets a resumed attempt see its folder at the absolute path that its restored files name. Blocks.

The folder is mounted there if the job and the host allow that. Otherwise the job gets links if possible, and a warning.
Everything here is done with the permissions of the job's user, because a job can forge the paths. A confined job
cannot (`folder_paths`), and gets no path at which another of its user's jobs could redirect the node.

The search for an earlier folder's name covers ``checkpoint.json``, the targets of links, the newest small files and
both ends of the newest large ones. It skips logs and results, and cannot see into compressed data. Whatever rules out
overlays also rules out the mount. A container engine runs as root, so it gets no path inside a directory that the
container shares with the host.

The node keeps using the real path. It recognizes the job's processes by ``P2P_HOST_JOB_DIR``, and their files by inode.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.limits import INPUT_MODE
from p2p.system.job_user import acting
from p2p.system.portable import READ_NO_FOLLOW
from p2p.system.reach import Reach
from p2p.worker import folder_paths, overlays
from p2p.worker.agent import mount_rules
from p2p.worker.confinement.paths import KERNEL
from p2p.worker.folder_layout import CHECKPOINT_FILE
from p2p.worker.folder_paths import View
from p2p.worker.local_job import LocalJob
from p2p.worker.reports.small_files import read_end
from p2p.worker.snapshots import names
from p2p.worker.snapshots.places import Places, user_path
from p2p.worker.snapshots.restore import Contents

SCRIPT_BYTES = 64 << 10
ASIDE = ".earlier"  # the suffix of an earlier attempt's directory that a link has replaced
SMALL_BYTES, MOST_SMALL_FILES = 64 << 10, 4_000
# A larger file is read at both ends. The pickle of `torch.save` is at the start of its file, and is not compressed.
END_BYTES, MOST_LARGE_BYTES = 4 << 20, 256 << 20
_TABLES = (b"csv", b"tsv", b"jsonl", b"ndjson")  # written like logs, but they may list files that the program reads


def arrange(job: LocalJob, contents: Contents, *, is_alone: bool) -> list[JobWarning]:
    """Sets `job.launch.view`. Returns the warnings. `is_alone`: no earlier attempt of the job is still at work on
    this node. Raises OSError."""
    job.launch.view = None
    named = _named_paths(job, contents)
    if not named:
        return []
    own = [path for path in named if path in contents.own_paths]
    if not (obstacle := _obstacle(job, view := View(job.directory, tuple(named)))):
        with acting(job.user):
            (job.folder / mount_rules.MOUNTS).mkdir(exist_ok=True)
        _record(job, [view.paths[0], job.directory, *own])
        job.launch.view = view
        return []
    _record(job, [job.directory, *own])
    linkable = [path for path in own if is_alone and job.launch.container is None and _is_safe(job, path)]
    with acting(job.user):
        linked = tuple(path for path in linkable if _link(job, Path(path)))
    path, file = next(iter(named.items()))
    if path in linked:
        job.launch.view = View(job.directory, linked, is_mounted=False)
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
    advice = f"which may have caused this error; try --env {INPUT_MODE}=copy"
    return [job_warnings.SNAPSHOT_RESTORED(f"in a private mount at {path}, {advice}", path=path)]


def _record(job: LocalJob, paths: list[str]) -> None:
    with acting(job.user if job.reach is None else None):
        folder_paths.write(job.folder, paths, is_confined=job.reach is not None)


def _is_safe(job: LocalJob, path: str) -> bool:
    """Whether the path is that of an attempt of this job, and no confined job can change its parents."""
    if job.confinement is None or job.reach is None:
        return True
    jobs, storage = job.folder.parent, job.confinement.site.homes.parent
    changeable = Reach(write=(*job.reach.write, job.confinement.temporary, *KERNEL))
    parents = [Path(os.path.realpath(parent)) for parent in Path(path).parents]
    is_job_made = any(one != jobs and (one.parent in (jobs, storage) or changeable.allows(str(one))) for one in parents)
    return Path(path).stem == job.id and not is_job_made


def _named_paths(job: LocalJob, contents: Contents) -> dict[str, str]:
    """The earlier paths that the restored state contains, the best first, each with a file that contains it."""
    paths = folder_paths.valid(map(os.fsencode, [*contents.own_paths, *contents.other_paths]))
    folders = {path: os.fsencode(Path(path).name) for path in paths if Path(path).name != job.folder.name}
    found = job.act(_mentions, Places(job), contents, set(folders.values())) if folders else {}
    checkpoint = json.dumps(job.spec.checkpoint).encode()
    files = {name: CHECKPOINT_FILE for name in folders.values() if name in checkpoint}
    files |= {name: user_path(file) for name, file in found.items()}
    return {path: files[name] for path, name in folders.items() if name in files}


def _obstacle(job: LocalJob, view: View) -> str:
    """Why the folder cannot be mounted at these paths, or ""."""
    if unsafe := [path for path in view.paths if not _is_safe(job, path)]:
        return f"a confined job gets no mount at {unsafe[0]}"
    if job.launch.container is not None:  # the engine would create the mount point on the host, and as root
        shared = (
            top
            for top in (job.directory, *job.launch.container.shared)
            for one in view.paths
            if Path(one).is_relative_to(top)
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


def _mentions(places: Places, contents: Contents, wanted: Collection[bytes]) -> dict[bytes, bytes]:
    """For each of the `wanted` names that is found, the path in the listing of a file or link that contains it. Results
    are skipped, because a retry writes them again. The search is for a folder's name alone, because formats escape or
    fold a path, and pickle splits a ``Path``. Its effort is bounded."""
    found: dict[bytes, bytes] = {}
    for path, data in _samples(places, contents):
        found |= {name: path for name in wanted if name not in found and name in data}
        if len(found) == len(wanted):
            break
    return found


def _samples(places: Places, contents: Contents) -> Iterator[tuple[bytes, bytes]]:
    """Links, then small files, then large ones, each with the newest first."""
    paths = [path for path in contents.entries if places.of(path) and not _is_record(path)]
    paths = [path for path in paths if names.role_of(path) is not names.Role.RESULT or places.is_for_resuming(path)]
    entries = [contents.entries[path] for path in paths]
    entries.sort(key=lambda entry: -contents.times.get(entry.path, 0))
    yield from ((entry.path, entry.content) for entry in entries if entry.is_link)
    for entry in [entry for entry in entries if entry.is_file and entry.size <= SMALL_BYTES][:MOST_SMALL_FILES]:
        yield entry.path, _ends(places.locate(entry.path), entry.size)
    left = MOST_LARGE_BYTES
    for entry in entries:
        if entry.size > SMALL_BYTES and left > 0:
            left -= min(entry.size, 2 * END_BYTES)
            yield entry.path, _ends(places.locate(entry.path), entry.size)


def _is_record(path: bytes) -> bool:
    """Whether a file names paths that no program follows, as logs, bytecode and the runs of wandb do."""
    is_log = names.is_log(path) and names.suffix(path) not in _TABLES
    return is_log or path.endswith((b".pyc", b".pid")) or b"/wandb/" in path


def _ends(location: bytes, size: int) -> bytes:
    """Leaves the access time as it is, because this is not a read by the job."""
    with suppress(OSError), os.fdopen(os.open(location, READ_NO_FOLLOW | os.O_NOATIME), "rb", 0) as file:
        start = os.pread(file.fileno(), min(size, END_BYTES), 0)
        return (
            start + os.pread(file.fileno(), END_BYTES, max(size - END_BYTES, END_BYTES)) if size > END_BYTES else start
        )
    return b""
