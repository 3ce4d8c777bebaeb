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

import os
import re
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.limits import INPUT_MODE
from p2p.system.job_user import acting
from p2p.system.reach import Reach
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.paths import KERNEL
from p2p.worker.folders import folder_paths, overlays
from p2p.worker.folders.folder_paths import FolderView
from p2p.worker.reports.small_files import read_end
from p2p.worker.snapshots.restore import Contents
from p2p.worker.snapshots.restoring import stored_paths
from p2p.worker.workspace import mount_rules

SCRIPT_BYTES = 64 << 10
ASIDE = ".earlier"  # the suffix of an earlier attempt's directory that a link has replaced
_STORAGE = re.compile(r"\.?p2p-jobs-[0-9a-f]{16}")  # see `p2p.filestore.storing.job_storage`


def arrange(job: LocalJob, contents: Contents, *, is_alone: bool) -> list[JobWarning]:
    """Sets `job.launch.view`. Returns the warnings. `is_alone`: no earlier attempt of the job is still at work on
    this node. Raises OSError."""
    job.launch.view = None
    named, uploaded = stored_paths.find(job, contents)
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
