"""Stores an edition as several small trees, called *volumes*, so that followers download only those that changed.

A volume has the pieces ``000``, ``001``, … and an ``index``, which says where each belongs. The last piece of a file
has its other attributes. One further tree has the edition's notes. Blocks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgpack

from coordination.leader.components.following import FolderOffer, StateOrigin
from p2p.features.components.delivery.editions import EMPTY, Edition, EditionFile, FilePiece, Notes, VersionContent
from p2p.filestore.storing.store import Store
from p2p.transfer.tree import MAX_BYTES, BadTree, Entry, Tree, check_entry, shown, tree_of

FORMAT = 1
VOLUME_PIECES = 256
RECENT_PIECES = 16  # new pieces collect in a volume of this size, because each edition sends it again

Stage = Callable[[bytes], FilePiece]


class _Item(NamedTuple):
    name: bytes
    offset: int
    piece: FilePiece
    attributes: tuple[Any, ...]  # the further fields of `EditionFile`, or none


class Volumes:
    """The volumes of a source's newest edition, by root."""

    def __init__(self) -> None:
        self._items: dict[str, list[_Item]] = {}

    def pack(
        self, files: Mapping[bytes, EditionFile], notes: Notes, store: Store, stage: Stage
    ) -> tuple[list[str], list[Tree]]:
        """Returns the roots of an edition, and the trees that must be added to the store for it."""
        unplaced = dict.fromkeys(_items_of(files))
        groups = []
        for items in self._items.values():
            groups.append([item for item in items if item in unplaced])
            for item in groups[-1]:
                del unplaced[item]
        new = list(unplaced)
        groups += [new[at : at + VOLUME_PIECES] for at in range(0, len(new), VOLUME_PIECES)]
        stored = {tuple(items): root for root, items in self._items.items() if store.has(root)}
        trees = [tree_of([stage(msgpack.packb([FORMAT, *notes])).entry(b"notes")])]
        self._items = {}
        for items in _joined(groups):
            root = stored.get(tuple(items))
            if root is None:
                trees.append(_volume(items, stage))
                root = trees[-1].root
            self._items[root] = items
        return [trees[0].root, *self._items], trees


def _items_of(files: Mapping[bytes, EditionFile]) -> Iterator[_Item]:
    """The oldest first, because that is the order in which programs delete files."""
    for name, version in sorted(files.items(), key=lambda item: item[1].saved_ns):
        *first, last = version.by_offset().items()
        for offset, piece in first:
            yield _Item(name, offset, piece, ())
        yield _Item(name, *last, version[1:])


def _joined(groups: Sequence[list[_Item]]) -> list[list[_Item]]:
    """Joins neighbours that fit into one volume."""
    joined: list[list[_Item]] = []
    for items in filter(None, groups):
        joined.append(items)
        if len(joined) > 1 and len(joined[-2]) + len(items) <= RECENT_PIECES:
            joined[-2:] = [joined[-2] + items]
        elif len(joined) > 2 and len(joined[-3]) + len(joined[-2]) <= VOLUME_PIECES:
            joined[-3:-1] = [joined[-3] + joined[-2]]
    return joined


def _volume(items: Sequence[_Item], stage: Stage) -> Tree:
    entries = []
    index = []
    for number, (name, offset, piece, attributes) in enumerate(items):
        entries.append((piece if piece.size else EMPTY).entry(b"%03d" % number))
        index.append((name, offset, b"" if piece.size else piece.content, attributes))
    return tree_of([*entries, stage(msgpack.packb(index)).entry(b"index")])


class EditionReader:
    """Reads the editions of one source from the store. That source may be an untrusted node."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._items: dict[str, list[_Item]] = {}

    def read(self, offer: FolderOffer) -> Edition:
        """Raises Missing, and BadTree if a path or a link leads out of the folder."""
        try:
            if offer.serial.origin == StateOrigin.EDITION:
                files, notes = self._from_volumes(offer.roots)
            else:
                files, notes = self._from_snapshot(offer.roots[0])
        except BadTree:
            raise
        except (ValueError, TypeError, LookupError, msgpack.UnpackException) as error:
            raise BadTree(f"the list of files from {offer.name} is corrupt: {type(error).__name__}") from None
        return Edition(offer.job, offer.name, offer.serial, files, notes)

    def _from_volumes(self, roots: Sequence[str]) -> tuple[dict[bytes, EditionFile], Notes]:
        number, *notes = unpack(self._store.tree(roots[0]).entries[0], self._store)
        if number != FORMAT:
            raise BadTree(f"its source has a newer release, which writes format {number}")
        self._items = {root: self._items.get(root) or list(self._read_volume(root)) for root in roots[1:]}
        by_name = defaultdict[bytes, list[_Item]](list)
        for items in self._items.values():
            for item in items:
                by_name[item.name].append(item)
        files = {}
        for name, items in by_name.items():
            items.sort()
            files[name] = EditionFile(tuple(item.piece for item in items), *items[-1].attributes)
            if files[name].is_link and len(items) > 1:
                raise BadTree(f"{shown(name)} is a link with content")
        return files, Notes(*notes[: len(Notes._fields)])

    def _read_volume(self, root: str) -> Iterator[_Item]:
        *entries, index = self._store.tree(root).entries
        for entry, (name, offset, target, attributes) in zip(entries, unpack(index, self._store), strict=True):
            piece = FilePiece(entry.size, target or entry.content)
            if attributes:
                version = EditionFile.unpacked([(), *attributes])
                check_entry(Entry(name, version.mode, *piece))
                yield _Item(name, offset, piece, version[1:])
            else:
                check_entry(piece.entry(name))
                yield _Item(name, offset, piece, ())

    def _from_snapshot(self, root: str) -> tuple[dict[bytes, EditionFile], Notes]:
        """Reads the tree of `p2p.snapshots.followed`."""
        *entries, last = self._store.tree(root).entries
        times, *notes = unpack(last, self._store)
        inside = tree_of(entry._replace(path=entry.path.partition(b"/")[2] or b".") for entry in entries)
        files = {entry.path: EditionFile.of(entry, int(at)) for entry, at in zip(inside.entries, times, strict=True)}
        return files, Notes(*notes)


def unpack(entry: Entry, store: Store) -> Any:
    """The value in a stored msgpack file."""
    raw = VersionContent(EditionFile.of(entry, 0), store).read(0, 4 * MAX_BYTES)
    return msgpack.unpackb(raw, use_list=False)
