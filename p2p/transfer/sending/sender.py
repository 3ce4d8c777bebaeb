"""Sends a folder to the cluster: reads it, uploads what the node lacks, and waits for the copies. Blocks.

``p2pctl`` and `p2p.Client` both use `Sender`. They differ only in how they show its messages and its errors.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from heapq import nlargest
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from coordination.jobs.values import file_times
from coordination.wording import files_of, size_of
from p2p.system.background import Background
from p2p.system.portable import permissions
from p2p.transfer import times
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending import credentials, scm_version
from p2p.transfer.sending.choose import Chosen
from p2p.transfer.sending.own_rules import OwnRules
from p2p.transfer.sending.remembered import RememberedFolder, usual_place
from p2p.transfer.sending.renaming import Renaming
from p2p.transfer.sending.repository import Repository
from p2p.transfer.sending.scan import Scanned, merged, scan
from p2p.transfer.sending.upload import Changed, Replication, await_copies, new_bytes, upload
from p2p.transfer.sending.working_dir import WorkingDir, credentials_notice, emptied_folders
from p2p.transfer.tree import Tree

READS = 3  # a program may write into its folder while it submits jobs, as Optuna does
LARGE_BYTES = 1 << 30  # a larger working directory needs confirmation, and a larger upload is announced
FRESH_SECONDS = 60.0  # an older manifest is sent again, because a node may delete files that no job names
MAX_NAMED, MAX_WARNINGS = 3, 5


class ProgressMeter(Protocol):
    """Shows the progress of one step, in bytes."""

    def expect(self, size: int) -> None: ...
    def add(self, size: int) -> None: ...
    def say(self, text: str) -> None: ...


class _NoMeter:
    expect = add = say = staticmethod(lambda _: None)


class SentTree(NamedTuple):
    """The tree that has arrived, and the number of bytes uploaded for it."""

    tree: Tree
    uploaded: int
    times: Mapping[bytes, int] = {}  # see `Scanned`


@dataclass(frozen=True, kw_only=True)
class Sender:
    """`address` returns the node to upload to. `info` and `warn` receive messages for the user. `revise` returns what
    to upload of a folder that was read. The methods raise BadTree (Changed, if a file keeps changing), LinkBroken and
    LinkRefused."""

    address: Callable[[], Address]
    info: Callable[[str], None]
    warn: Callable[[str], None]
    summarize: Callable[[str], None] | None = None  # in place of `info`, for the size of a working directory
    meter: Callable[[str], AbstractContextManager[ProgressMeter]] = lambda step: nullcontext(_NoMeter())
    revise: Callable[[Scanned], Scanned] | None = None

    def send_working_dir(self, directory: WorkingDir, confirm: Callable[[int], None]) -> dict[str, Any]:
        """Returns the fields of a job that runs in the directory. If it is larger than `LARGE_BYTES`, `confirm` is
        called with its size first, and raises an error to prevent the upload."""
        directory.withhold_credentials(self._token())
        chosen, summarize = directory.chosen, self.summarize or self.info
        self._warn_all(chosen.notes)
        summarize(f"{directory.top.resolve()}: {_summary(chosen)}")
        self._warn_all(directory.notices())
        repository = Repository(directory.top) if chosen.has_repository else None
        whole = chosen.size + (repository.size if repository else 0)
        if whole > LARGE_BYTES and directory.on_cluster is None:
            confirm(whole)
        paths = directory.paths
        sender = self if directory.renaming is None else replace(self, revise=directory.renaming.apply)
        manifest = _ManifestUpload(directory, self.send_manifest)
        unconfirmed = directory.on_cluster if whole > LARGE_BYTES else None

        def on_read(scanned: Scanned) -> None:
            nonlocal unconfirmed
            if unconfirmed is not None:
                with closing(Link(self.address())) as link:
                    size, unconfirmed = new_bytes(link, scanned, unconfirmed()), None
                if size > LARGE_BYTES:
                    confirm(size)
            manifest.start(scanned)

        with _added(directory, repository) as added:
            sent = sender.send(directory.top, paths, added=added, on_read=on_read)
        self._warn_all(directory.dangling_links(sent.tree))
        fields = directory.job_fields(sent.tree.root)
        if directory.project is not None:
            if directory.earlier_runs:
                fields["component"] = {"continues": [run.id for run in directory.earlier_runs]}
            fields["project"] = manifest.finish(sent.tree)
        has_holes = any(chosen.sizes.get(entry.path, entry.size) < entry.size for entry in sent.tree.large_files)
        if 0 < sent.uploaded < sent.tree.size and not has_holes:
            summarize(f"{size_of(sent.uploaded)} sent; the cluster had the rest")
        return fields

    def send_named(self, path: Path, *, copies: int = 0) -> SentTree:
        """Sends a file, or a folder without the credentials that ``.p2pignore`` does not include."""

        def without_credentials(scanned: Scanned) -> Scanned:
            sizes = {entry.path: entry.size for entry in scanned.tree.entries}
            dotenv = (name for name, size in sizes.items() if 0 < size <= credentials.MAX_BYTES)
            found = {*credentials.find(path, sizes, self._token()), *filter(credentials.is_dotenv, dotenv)}
            rules = OwnRules(path)
            if not (withheld := sorted(name for name in found if not rules.include(os.fsdecode(name)))):
                return scanned
            self.warn(credentials_notice(withheld))
            kept = sizes.keys() - withheld
            emptied = map(os.fsencode, emptied_folders(map(os.fsdecode, withheld), kept))
            return replace(self._read(path, [*kept, *emptied], None), skipped=scanned.skipped)

        return (replace(self, revise=without_credentials) if path.is_dir() else self).send(path, copies=copies)

    def _token(self) -> str | None:
        return self.address().headers.get("Authorization", "").partition(" ")[2] or None

    def send_times(self, sent: SentTree, *, copies: int = 0) -> str:
        """Returns the text for the modification times of an upload, or "" if it is empty. Uploads the tree that
        the text may name."""
        if not sent.tree.entries:
            return ""
        raw = times.pack(sent.tree, sent.times)
        return times.as_text(raw) or file_times.TREE + self._send_content(raw, copies)

    def send_manifest(self, manifest: ProjectManifest) -> str:
        return self._send_content(manifest.packed(), 0)

    def _send_content(self, content: bytes, copies: int) -> str:
        """Uploads a single file, and returns its root."""
        quiet = Sender(address=self.address, info=self.info, warn=lambda text: None)
        with tempfile.TemporaryDirectory(prefix="p2p-") as place, closing(Link(self.address())) as link:
            (file := Path(place, "file")).write_bytes(content)
            return quiet._upload(link, scan(file), copies).tree.root

    def send(
        self,
        folder: Path,
        paths: Sequence[bytes] | None = None,
        *,
        copies: int = 0,
        added: Scanned | None = None,
        on_read: Callable[[Scanned], None] = lambda scanned: None,
    ) -> SentTree:
        """Sends a file, a folder or those `paths` in it to as many nodes as the settings require, or to `copies`. The
        folder is read again if a file changes during the upload. It arrives with the `added` files in it. `on_read`
        gets the result of each read."""
        with closing(Link(self.address())) as link:
            scanned = self._read(folder, paths, added)
            on_read(scanned)
            self._warn_all([f"{problem}, and is not sent" for problem in scanned.skipped])
            for _ in range(READS - 1):
                with suppress(Changed):
                    return self._upload(link, scanned, copies)
                self.info("a file changed during the upload; reading it again")
                scanned = self._read(folder, paths, added)
                on_read(scanned)
            return self._upload(link, scanned, copies)

    def _read(self, folder: Path, paths: Sequence[bytes] | None, added: Scanned | None) -> Scanned:
        with self.meter("reading") as meter:
            scanned = scan(folder, paths, meter.add, remembered=RememberedFolder(folder, usual_place()))
        scanned = scanned if added is None else merged(scanned, added)
        return scanned if self.revise is None else self.revise(scanned)

    def _upload(self, link: Link, scanned: Scanned, copies: int) -> SentTree:
        def begin(size: int) -> Callable[[int], None]:
            meter.expect(size)
            if size >= LARGE_BYTES:
                self.info(announcement(scanned, size))
            return meter.add

        with self.meter("sending") as meter:
            for tries_left in range(link.address.alternatives, -1, -1):
                try:
                    replication = Replication(copies)
                    uploaded = upload(link, scanned, begin, replication)
                    meter.say("copying to another node")
                    kept = replication.kept or await_copies(link, scanned.tree.root, copies=copies)
                    break
                except (LinkBroken, LinkRefused) as error:  # after a failover, the next node does not know the tree
                    if not tries_left or (isinstance(error, LinkRefused) and error.status not in (404, 409)):
                        raise
        if not kept["done"] or kept.get("away"):
            self.warn(f"only {', '.join(kept['nodes'])} has it now; other nodes get a copy when they can take one")
        return SentTree(scanned.tree, uploaded, scanned.times)

    def _warn_all(self, warnings: Sequence[str]) -> None:
        for warning in warnings[:MAX_WARNINGS]:
            self.warn(warning)
        if len(warnings) > MAX_WARNINGS:
            self.warn(f"and {len(warnings) - MAX_WARNINGS} more of that kind")


class _ManifestUpload:
    """Uploads the manifest of a project at the same time as its files. `send` uploads one, and returns its root."""

    def __init__(self, directory: WorkingDir, send: Callable[[ProjectManifest], str]) -> None:
        self._directory = directory
        self._send = send
        self._manifest: ProjectManifest
        self._root: Background[str]
        self._started_at = 0.0

    def start(self, scanned: Scanned) -> None:
        directory = self._directory
        if directory.project is not None:
            self._manifest = _completed(directory.project, directory.top, scanned, directory.renaming or Renaming())
            self._root = Background(partial(self._send, self._manifest))
            self._started_at = time.time()

    def finish(self, tree: Tree) -> str:
        """Returns the manifest's root. The manifest of a project that continues runs depends on its `tree`."""
        if self._directory.earlier_runs:
            continued = [run.continued_by(tree) for run in self._directory.earlier_runs]
            return self._send(self._manifest._replace(continued=continued))
        if time.time() - self._started_at < FRESH_SECONDS:
            with suppress(LinkBroken, LinkRefused):  # the files have arrived since, perhaps at another node
                return self._root.result()
        return self._send(self._manifest)


def _completed(manifest: ProjectManifest, top: Path, scanned: Scanned, renaming: Renaming) -> ProjectManifest:
    """With the modification times of all that is in the tree, and the permissions of its directories."""
    times, modes, prefix = {}, {}, os.fsencode(top) + b"/"
    local = {in_tree: path for path, in_tree in renaming.paths.items()}
    for path, entry in scanned.tree.by_path().items():
        if entry is not None and path in scanned.times:
            times[path] = scanned.times[path]
        elif entry is None and path:
            with suppress(OSError):
                status = os.lstat(prefix + local.get(path, path))
                times[path], modes[path] = status.st_mtime_ns, permissions(status.st_mode)
    return manifest._replace(times=times, folder_modes=modes, brought=[*map(renaming.in_tree, manifest.brought)])


@contextmanager
def _added(directory: WorkingDir, repository: Repository | None) -> Iterator[Scanned | None]:
    """What an upload has beyond the chosen files."""
    files = {} if directory.is_archived else scm_version.added_files(directory.top, set(directory.paths))
    with _as_folder(files | (repository.generated_files() if repository else {})) as added:
        yield repository.added_to(added) if repository and added else added


@contextmanager
def _as_folder(files: Mapping[bytes, bytes]) -> Iterator[Scanned | None]:
    """These contents in a temporary folder, or None if there are none."""
    if not files:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="p2p-") as place:
        for name, content in files.items():
            path = Path(place, os.fsdecode(name))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            path.chmod(0o644)
        yield scan(Path(place))


def announcement(scanned: Scanned, size: int) -> str:
    tree = scanned.tree
    largest = nlargest(MAX_NAMED, (entry for entry in tree.entries if entry.is_file), key=lambda entry: entry.size)
    named = ", ".join(f"{scanned.files[entry.object].name} {size_of(entry.size)}" for entry in largest)
    return f"sending {size_of(size)} of {files_of(tree.files)}, {size_of(tree.size)}; the largest: {named}"


def _summary(chosen: Chosen) -> str:
    largest = nlargest(MAX_NAMED, ((size, path) for path, size in chosen.sizes.items() if size))
    named = ", ".join(f"{os.fsdecode(path)} {size_of(size)}" for size, path in largest)
    text = f"{files_of(chosen.files)}, {size_of(chosen.size)}"
    return f"{text}; the largest: {named}" if chosen.files > 1 and named else text
