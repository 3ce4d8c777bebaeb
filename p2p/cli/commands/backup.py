"""``backup`` and ``restore``: their flags and output. The work is done in `p2p.filestore.backup`."""

from __future__ import annotations

import re
import shlex
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

import typer

from config.settings import NODE_ID
from coordination.http.link import Links
from coordination.wording import clock, size_of
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, option
from p2p.cli.client import CliClient
from p2p.cli.commands import cluster_requests
from p2p.cli.output import cluster as show
from p2p.cli.output.byte_bar import counting
from p2p.cli.output.terminal import plain
from p2p.filestore.backup.archive import BackupArchive, BackupManifest, BadObject
from p2p.filestore.backup.bucket import BucketError, open_bucket
from p2p.filestore.backup.prune import prune
from p2p.filestore.backup.save import NodeSource, Saver, named_trees
from p2p.system.errors import CommandFailed, Usage
from p2p.transfer.download import Unavailable

app = typer.Typer()
COPY_SECONDS = 300.0  # for the leader to copy a large queue
ROUNDS = 3


@contextmanager
def _errors(hint: str) -> Iterator[None]:
    try:
        yield
    except (BucketError, BadObject, Unavailable) as error:
        raise CommandFailed(str(error), hint) from None


def _open(location: str) -> BackupArchive:
    if not location:
        raise Usage("the location of the backup is empty")
    return BackupArchive(open_bucket(location))


def _is_same(first: str | None, second: str) -> bool:
    """Whether two locations are the same, also if one reaches the folder through a link."""
    with suppress(OSError):
        if first is not None and Path(first).samefile(second):
            return True
    return first == second


@command(app, "backup")
def backup(
    call: Invocation,
    dest: Annotated[str, argument("DEST", "A folder, or an fsspec URL such as s3://bucket/prefix.")],
    verify: Annotated[
        bool, flag("--verify", "Also read the objects that DEST already has, and replace corrupt ones.")
    ] = False,
    keep: Annotated[
        int | None, option("--keep", "N", "Number of backups to keep in DEST (default: all).", min=1)
    ] = None,
    take_over: Annotated[
        bool, flag("--take-over", "Take DEST over from another cluster, which loses its use.")
    ] = False,
) -> CommandResult:
    """Back up the running cluster: the queue, schedules, named files, outputs and logs.

    Only data that DEST lacks is uploaded. An interrupted backup leaves the earlier ones usable. The exit code is 1 if
    anything could not be saved. A backup contains the environments of jobs, so keep it private.
    """
    archive, links = _open(dest), Links()
    cluster_requests.leader(call.client())  # fails quickly if there is none
    call.timeout = call.timeout or COPY_SECONDS
    client = call.client()
    copy = client.post("/admin/backup", {})
    is_archive = _is_same(copy["archive"], archive.name)
    if is_archive and keep is not None:
        raise Usage(
            f"--keep: {archive.name} is the cluster's archive", "its retention is the setting archive.keep_hours"
        )
    with _errors("earlier backups are unchanged"), counting("saving", quiet=client.quiet) as bar:
        archive.claim(copy["cluster"], take_over=take_over)
        if is_archive and not verify:
            if not take_over:
                raise Usage(f"{archive.name} is the cluster's archive, which the leader writes", "see p2pctl status")
            return CommandResult({"dest": archive.name}, [plain(f"cluster {copy['cluster']} now owns {archive.name}")])
        saver = Saver(archive, links, verify=verify, on_bytes=bar.add)
        copy, trees, missing = _save(client, archive, saver, NodeSource(client.address(), links), copy)
        number = None
        if not is_archive:
            manifest = BackupManifest(copy["cluster"], copy["applied"], copy["taken_at"], copy["root"], sorted(missing))
            number = archive.publish(manifest)
    lines = [f"repaired: {problem}" for problem in saver.repaired]
    lines += [f"NOT SAVED: {trees[root]}: {why}" for root, why in missing.items()]
    lines.append(
        f"{f'backup {number} in' if number else 'verified'} {archive.name}: the queue at entry {copy['applied']} and "
        f"{len(trees) - len(missing)} of {len(trees)} file sets; uploaded {size_of(saver.uploaded_bytes)}"
    )
    if keep is not None and number is not None:
        if missing:
            lines.append("older backups are kept, because this one is incomplete")
        elif old := archive.manifests()[keep:]:
            with _errors(f"backup {number} is complete; only the deletion of older ones failed"):
                prune(archive, copy["cluster"], old, links)
            lines.append(f"older backups deleted: {len(old)}")
    data = {
        "dest": archive.name,
        "number": number,
        "cluster": copy["cluster"],
        "applied": copy["applied"],
        "trees": len(trees),
        "uploaded_bytes": saver.uploaded_bytes,
        "repaired": saver.repaired,
        "missing": _listed(missing, trees),
    }
    return CommandResult(data, [plain(line) for line in lines], int(bool(missing)))


def _save(
    client: CliClient, archive: BackupArchive, saver: Saver, source: NodeSource, copy: JsonObject
) -> tuple[JsonObject, dict[str, str], dict[str, str]]:
    """Return the copy of the queue that was saved, its trees, and why some of them were not saved.

    The cluster may delete a tree after the copy was made, for example a job's previous snapshot. A newer copy does not
    name that tree, so the backup is repeated while the set of missing trees changes."""
    missing: dict[str, str] = {}
    for attempt in range(ROUNDS):
        if attempt:
            copy = client.post("/admin/backup", {})
        saved = archive.roots()
        saver.save(source, copy["root"], listed=copy["root"] in saved)
        trees, before = named_trees(archive, copy["root"]), missing
        missing = {root: why for root, why in saver.save_all(source, trees, saved) if why}
        if not missing or missing.keys() == before.keys():
            break
    return copy, trees, missing


def _listed(problems: dict[str, str], trees: dict[str, str]) -> list[JsonObject]:
    return [{"root": root, "what": trees[root], "why": why} for root, why in problems.items()]


@command(app, "restore", remote=False)
def restore(
    call: Invocation,
    source: Annotated[str, argument("SOURCE", "The folder or URL of a backup or an archive.")],
    data_dir: Annotated[Path, option("--data-dir", "DIR", "The new, empty data directory.")],
    node_id: Annotated[
        str | None, option("--node-id", "ID", "Id of the new node (default: ID if DIR is data/ID, else the hostname).")
    ] = None,
    number: Annotated[
        int | None, option("--number", "N", "Number of the backup to restore (default: the newest).")
    ] = None,
    queue_only: Annotated[
        bool, flag("--queue-only", "Restore only the queue, for a node whose archive.url is SOURCE.")
    ] = False,
    take_over: Annotated[
        bool, flag("--take-over", "Make the new cluster the owner of SOURCE, so that it can write there.")
    ] = False,
) -> CommandResult:
    """Create the data directory of a new one-node cluster from a backup.

    Every object is verified by its digest. Missing and corrupt objects are named, the rest is restored, and the exit
    code is 1. Other nodes can join the new cluster with empty data directories.
    """
    from p2p.filestore.backup import restore as restoring  # imports SQLite and the queue, which `backup` does not need
    from p2p.raft.storage import StorageError

    archive, node = _open(source), _node_id(node_id, data_dir)
    again = "run the same command again to resume"
    try:
        if not restoring.is_usable(data_dir):
            raise Usage(f"--data-dir: {data_dir} is not an empty folder", "restore into a new folder")
        with _errors(again), counting("restoring", quiet=call.as_json) as bar:
            done = restoring.restore(archive, data_dir, node, number=number, queue_only=queue_only, on_bytes=bar.add)
    except restoring.CannotRestore as error:
        raise CommandFailed(str(error)) from None
    except (OSError, StorageError) as error:
        raise CommandFailed(f"cannot write to {data_dir}: {error}", again) from None
    if take_over:
        with _errors(
            f"{data_dir} is restored; start the node, and run p2pctl cluster backup {archive.name} --take-over"
        ):
            archive.claim(done.cluster, take_over=True)
    taken_at, trees = done.manifest.taken_at, done.trees
    files = f"{len(trees) - len(done.failed)} of {len(trees)} file sets{' (left in the backup)' if queue_only else ''}"
    lines = [
        *done.skipped,
        *(f"NOT RESTORED: {trees[root]}: {why}" for root, why in done.failed.items()),
        f"restored backup {done.number} from {clock(taken_at)} ({show.age(time.time() - taken_at)}): "
        f"the queue at entry {done.manifest.applied} and {files}",
        f"{node} is the only voter of the new cluster {done.cluster}. Start it with:",
        f"  p2pctl node start --node-id {node} --data-dir {shlex.quote(str(data_dir))}",
    ]
    if done.secrets:
        lines.append(
            "the backup has secrets: start the node with the cluster token of that time (or, without a token, the same "
            "key file), or set them again; `p2pctl jobs secrets list` shows whether they are readable"
        )
    data = {
        "node": node,
        "cluster": done.cluster,
        "old_cluster": done.manifest.cluster,
        "number": done.number,
        "taken_at": taken_at,
        "applied": done.manifest.applied,
        "trees": len(trees),
        "skipped": done.skipped,
        "missing": _listed(done.failed, trees),
    }
    return CommandResult(data, [plain(line) for line in lines], int(bool(done.failed or done.skipped)))


def _node_id(given: str | None, data_dir: Path) -> str:
    folder = data_dir.absolute()
    hostname = re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:63] or "node"
    node = given if given is not None else folder.name if folder.parent.name == "data" else hostname
    if not NODE_ID.fullmatch(node):
        raise Usage(f"--node-id: {node!r} is not a node id", "use letters, digits, '.', '_' and '-', at most 63")
    return node
