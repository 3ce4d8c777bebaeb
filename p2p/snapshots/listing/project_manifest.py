"""The node's side of `p2p.transfer.project_manifest`, for a job with the field `project`. Blocks.

Before the start, the uploaded files get their modification times. Each snapshot and the result then describe what the
job has done to the project beyond the contents of its files.
"""

from __future__ import annotations

import os
import posixpath
import re
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path

from p2p.job_folder.file_times import WantedFileTimes
from p2p.job_folder.folder_scan import Stamp
from p2p.job_folder.small_files import write_new
from p2p.snapshots import statuses
from p2p.snapshots.job import SnapshotJob, SnapshotJobSpec
from p2p.snapshots.listing import uploaded_project
from p2p.snapshots.listing.places import DECLARED, Listing, SnapshotPlaces, keeps_project
from p2p.snapshots.listing.uploaded_project import FILE
from p2p.snapshots.listing.volume import AttemptVolume, GivenAttributes, Spellings
from p2p.snapshots.names import REPOSITORIES
from p2p.transfer.fetching.layout import parents
from p2p.transfer.project_manifest import ABOVE, USUAL_UMASK, ProjectManifest
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Tree

LINKED = "project.linked"  # in the attempt's folder: the store may have linked the files, which makes them read-only
_REPLACED = (FileNotFoundError, NotADirectoryError)  # by the job's setup or sources
ORDER_SECONDS = 1.0  # every run may wait this long, so it is less than for a restore
COARSEST_NS = 2_000_000_000  # a file system may round a time down by this much


def apply(job: SnapshotJob, tree: Tree, raw: bytes) -> None:
    """Gives the unpacked `tree` its times and modes. Call it on the job's behalf. Raises BadTree."""
    top, manifest, entries = os.fsencode(job.work) + b"/", ProjectManifest.unpacked(raw), tree.by_path()
    times = manifest.times
    if manifest.only_times or job.spec.keeps_written:
        _set_times(top, {path: times[path] for path in entries.keys() & times.keys() - {b""}}, ())
        return
    modes = _given_modes(job, manifest)
    for path, mode in modes.items():
        if path and path in entries and entries[path] is None:
            with suppress(*_REPLACED):
                if stat.S_ISDIR(os.lstat(top + path).st_mode):
                    os.chmod(top + path, mode)  # noqa: PTH101 - bytes
    _set_times(top, {path: times[path] for path in entries.keys() & times.keys() - {b""}}, manifest.brought)
    modes |= {entry.path: entry.mode & 0o777 for entry in tree.entries if entry.is_file}
    AttemptVolume(job).note({top + path: GivenAttributes(modes.get(path), times.get(path)) for path in entries if path})
    write_new(job.folder / FILE, manifest.packed())


def settle(spec: SnapshotJobSpec, folder: str) -> None:
    """Once its files have their times, a job that is not to describe its changes is like one without a project."""
    if not os.path.lexists(f"{folder}/{FILE}"):
        spec.project = None


def _set_times(top: bytes, times: Mapping[bytes, int], brought: Collection[bytes]) -> None:
    """The ctimes follow the modification times. They are made to differ only for the files that earlier runs have
    `brought`, among which a program may look for its newest checkpoint."""
    for path in sorted(times, key=times.__getitem__):
        with suppress(OverflowError, *_REPLACED):
            os.utime(top + path, ns=(times[path], times[path]), follow_symlinks=False)
    files = (
        WantedFileTimes(top + path, stat.S_IFREG, None, times[path], times[path]) for path in times.keys() & brought
    )
    statuses.set_in_order(((file.mtime_ns, file) for file in files), ORDER_SECONDS)


def _given_modes(job: SnapshotJob, uploaded: ProjectManifest) -> dict[bytes, int]:
    """The node must be able to write into every directory. An image's program may change to another user."""
    return {} if job.spec.image else {path: mode & 0o777 | stat.S_IRWXU for path, mode in uploaded.folder_modes.items()}


def describe(
    places: SnapshotPlaces, listing: Listing, outside_links: Collection[bytes], volume: AttemptVolume
) -> ProjectManifest | None:
    """What the job has done so far. The `volume` has corrected the listing. `outside_links` lead out of their place.
    Call it on the job's behalf."""
    job = places.job
    if (uploaded := uploaded_project.of(job)) is None:
        return None
    start = from_top(job, job.cwd)
    if unreturned := places.unreturned(listing):
        listing = {path: stamp for path, stamp in listing.items() if path not in unreturned}
        outside_links = [path for path in outside_links if path not in unreturned]
    present = {in_project(path, start): stamp for path, stamp in listing.items() if path.startswith((DECLARED, ABOVE))}
    if start:
        with suppress(OSError):
            present[start] = volume.corrected(os.fsencode(job.cwd), Stamp.of(job.cwd.stat()))
    times = {path: stamp.mtime_ns for path, stamp in present.items()}
    for path, stamp in listing.items():  # the other places come back into the directory where the job started
        if (whole := in_project(path, start)) not in uploaded.times:
            times.setdefault(whole, stamp.mtime_ns)
    umask, given = USUAL_UMASK if job.is_restricted else _umask(), _given_modes(job, uploaded)
    modes = {path: stamp.mode & 0o777 for path, stamp in present.items() if stamp.is_directory}
    usual = {0o777 & ~umask, 0o777 & ~USUAL_UMASK}
    links = [in_project(path, start) for path in outside_links if path.startswith((DECLARED, ABOVE))]
    inside = scan(job.work, links, lenient=True).tree.entries if links else ()
    times = {path: time for path, time in times.items() if uploaded.times.get(path) != time}
    return ProjectManifest(
        times=times,
        paths=[*map(os.fsencode, job.seen_paths())],
        folder_modes={
            path: mode for path, mode in modes.items() if mode not in ({given[path]} if path in given else usual)
        },
        start=start,
        links={entry.path: entry.content for entry in inside if stat.S_ISLNK(entry.mode)},
        deleted=sorted(_deleted(places, uploaded.times, present, listing, volume)),
        has_modes=not (job.folder / LINKED).exists(),
        skipped=sorted(_skipped(job, [b"", *(modes.keys() & times.keys())], present)) if job.ended else (),
        umask=umask,
        clock_ns=max((stamp.ctime_ns for stamp in listing.values()), default=0),
        ignores_chmod=bool(volume.fixed_bits),
        ignores_case=volume.ignores_case,
        copied=sorted(uploaded_project.ignored_copies(job).keys() & times.keys()),
    )


def note_linking(job: SnapshotJob) -> None:
    """Call it before files go into the store, in case they are listed again. Call it on the job's behalf."""
    with suppress(FileNotFoundError):
        write_new(job.folder / LINKED, b"")


def in_project(path: bytes, start: bytes) -> bytes:
    """A path of a listing, from the top of the project."""
    prefix, _, inside = path.partition(b"/")
    return inside if prefix == ABOVE else posixpath.join(start, inside)


def from_top(job: SnapshotJob, path: Path) -> bytes:
    return b"" if path == job.work else os.fsencode(path.relative_to(job.work))


def _deleted(
    places: SnapshotPlaces,
    uploaded: Mapping[bytes, int],
    present: Collection[bytes],
    listed: Listing,
    volume: AttemptVolume,
) -> Iterator[bytes]:
    """The uploaded paths among the job's outputs that are observed to be gone. A listing lacks others too, such as
    unreadable ones. An input may have replaced a path, and a missing directory may have been wiped by the host."""
    job = places.job
    if not job.work.is_dir():
        return
    returned = [place.path for place in places.returned if place.prefix in listed]
    outputs = [*(place.path for place in places.declared), *returned]
    kept = [from_top(job, path) for path in outputs if path.is_relative_to(job.work)]
    inputs = [os.fsencode(posixpath.normpath(path)) for path in job.spec.inputs]
    inputs += [from_top(job, job.cwd / path) for path in job.spec.follows if job.cwd / path not in returned]
    top = os.fsencode(job.work) + b"/"
    spellings = Spellings()
    for path in uploaded:
        if path not in present and _is_within(path, kept) and not _is_within(path, inputs):
            try:
                os.lstat(top + path)
                if volume.ignores_case and any(spellings.is_alias(top + step) for step in (path, *parents(path))):
                    yield path
            except (FileNotFoundError, NotADirectoryError):
                yield path
            except (OSError, ValueError):
                continue


def _skipped(job: SnapshotJob, folders: Collection[bytes], present: Collection[bytes]) -> Iterator[bytes]:
    """What the outputs leave out of these changed directories, without the environments and caches of every project."""
    top, since_ns = os.fsencode(job.work) + b"/", (job.started_ms or 0) * 1_000_000 - COARSEST_NS
    inputs = {os.fsencode(posixpath.normpath(path)) for path in job.spec.inputs}
    for folder in folders if keeps_project(job) else ():
        with suppress(OSError), os.scandir(top + folder) as entries:
            for entry in entries:
                path = posixpath.join(folder, entry.name)
                if path in present or path in inputs or not entry.is_dir(follow_symlinks=False):
                    continue
                is_cache = os.path.lexists(entry.path + b"/CACHEDIR.TAG") and not entry.name.startswith(b".")
                is_environment = os.path.lexists(entry.path + b"/pyvenv.cfg")
                is_notable = entry.name in REPOSITORIES or (is_cache and not is_environment)
                if is_notable and entry.stat(follow_symlinks=False).st_ctime_ns >= since_ns:
                    yield path


def _is_within(path: bytes, folders: Collection[bytes]) -> bool:
    return any(folder in (b"", path) or path.startswith(folder + b"/") for folder in folders)


@cache
def _umask() -> int:
    """`os.umask` cannot read it without changing it for all threads."""
    with suppress(OSError):
        if found := re.search(r"^Umask:\s*([0-7]+)", Path("/proc/self/status").read_text(), re.MULTILINE):
            return int(found[1], 8)
    return USUAL_UMASK
