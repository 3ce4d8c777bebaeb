"""Deletes old manifests of a backup, and then the objects that no remaining manifest names. Blocks."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from coordination.http.link import Links
from p2p.filestore.backup.archive import CHUNKS, TREES, BackupArchive, ManifestKey, chunk_key, tree_key
from p2p.filestore.backup.bucket import BucketError
from p2p.filestore.backup.parallel import in_parallel
from p2p.filestore.backup.save import named_trees
from p2p.transfer.content import digests_of
from p2p.transfer.download import Stopped

NEWEST = 3  # manifests of an archive that are always kept
DELETE_AT_ONCE = 500
HOUR = 3600


def expired(manifests: Sequence[ManifestKey], now: float, keep_hours: float) -> list[ManifestKey]:
    """Return the manifests, given newest first, that an archive does not keep. It keeps the newest few, and the last
    one of each hour for `keep_hours`."""
    recent = (manifest for manifest in reversed(manifests) if now - manifest.taken_at < keep_hours * HOUR)
    kept = {*manifests[:NEWEST], *{manifest.taken_at // HOUR: manifest for manifest in recent}.values()}
    return [manifest for manifest in manifests if manifest not in kept]


def prune(archive: BackupArchive, cluster: str, old: Collection[ManifestKey], links: Links) -> int:
    """Delete the manifests `old` and return the number of deleted objects. Nothing is deleted if something that a kept
    manifest names cannot be read (BadObject). Raises BucketError if another writer is at work or a listing is
    incomplete, and Stopped."""
    bucket = archive.bucket
    kept = [manifest for manifest in archive.manifests() if manifest not in old]
    queues = {archive.manifest(manifest.key).queue for manifest in kept}
    stored_trees, stored_chunks = bucket.keys(TREES), bucket.keys(CHUNKS)
    named = {tree_key(root): root for root in queues.union(*(named_trees(archive, queue) for queue in queues))}
    used = named.keys() & stored_trees
    # A tree that could not be saved is not listed. Any other gap would make needed chunks look unused.
    if not kept or any(in_parallel(bucket.has, named.keys() - used)):
        raise BucketError(f"the listing of {archive.name} is incomplete, so nothing was deleted")
    for tree in in_parallel(archive.tree, [named[key] for key in used]):
        if links.ended:
            raise Stopped
        files = (entry for entry in tree.entries if entry.is_file)
        used.update(chunk_key(digest) for entry in files for digest in digests_of(entry.content))
    deleted = 0
    # In this order, an interruption leaves no manifest without its trees, and no tree without its chunks.
    for keys in ([manifest.key for manifest in old], stored_trees, stored_chunks):
        unused = [key for key in keys if key not in used]
        for at in range(0, len(unused), DELETE_AT_ONCE):
            archive.claim(cluster)
            if archive.manifests()[:1] != kept[:1]:
                raise BucketError(f"another backup was written to {archive.name} while old ones were being deleted")
            if links.ended:
                raise Stopped
            bucket.delete(unused[at : at + DELETE_AT_ONCE])
        bucket.flush()
        deleted += len(unused)
    return deleted
