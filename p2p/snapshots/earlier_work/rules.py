"""Decides which restored files an attempt has left unfinished, has added to twice, or must not have used. Pure.

`Attempt.faults` is the verdict. Where the node could not observe a read, the rules assume what spares the job.
"""

from __future__ import annotations

import enum
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from p2p.snapshots import names
from p2p.snapshots.earlier_work import excuses
from p2p.snapshots.formats import FEW_BYTES
from p2p.snapshots.manifest import Sign, WrittenFile

COLLECTION = 3  # files of one type in one folder, from which they count as the results for a list of items
UNFINISHED = (Sign.FAILED, Sign.RECURRING, Sign.IN_STAGE)  # the signs of work that a later attempt must continue
INEXACT = (Sign.INEXACT, Sign.INEXACT_READ)

WINDOW_BYTES = 1 << 16
DISTINCT_ROWS, ANY_ROWS = 3, 20  # this many do not recur by chance
COUNTED_ROWS = 3
_INTEGER = re.compile(rb"(?<![\d.])\d{1,18}(?!\d|\.\d)")


class Change(enum.Enum):
    NONE = enum.auto()  # it may have been renamed
    APPENDED = enum.auto()
    REOPENED = enum.auto()  # for writing, but nothing was written
    OTHER = enum.auto()  # it was rewritten or deleted


class Version(NamedTuple):
    """`content` identifies the bytes of a file, and is empty if they are unknown."""

    size: int
    mtime_ns: int
    content: bytes = b""


class Restored(NamedTuple):
    """A file of an earlier attempt, and what this attempt has done with it. `was_read` means before any write, and is
    None if that is unknown."""

    file: WrittenFile
    version: Version
    was_read: bool | None = None
    change: Change = Change.NONE
    appended: Appended | None = None
    is_declared: bool = False  # as a checkpoint

    @property
    def path(self) -> bytes:
        return self.file.path

    @property
    def is_work(self) -> bool:
        """Whether it is more than a log, a draft or a marker."""
        path = self.path
        is_slight = self.version.size < FEW_BYTES and not self.file.is_rewritten and self.change is Change.NONE
        is_unused = not self.was_read and self.file.sign is not Sign.OPEN
        is_marker = is_slight and (excuses.is_marker(path) or (is_unused and excuses.may_be_marker(path)))
        return not (is_marker or excuses.is_log(path) or excuses.is_draft(path))


@dataclass(frozen=True)
class Attempt:
    """What one attempt has done. `created` are the files that it has written, apart from the `restored` ones.

    It `is_told_to_resume` if it got the arguments of `resume_with`, or a ``checkpoint.json``. `programs` are those of
    the stages that it has run, or None if they are unknown.
    """

    number: int
    restored: Sequence[Restored]
    created: Mapping[bytes, Version]
    is_told_to_resume: bool = False
    nodes: int = 1
    programs: Collection[int] | None = None

    def faults(self) -> list[WrittenFile]:
        """The files that keep the result from being whole, each with its sign."""
        repeated = [old.file._replace(sign=Sign.REPEATED) for old in self.restored if self._is_repeated(old)]
        half_written = [old.file for old in self.restored if self._is_half_written(old)]
        return [*self._abandoned(), *half_written, *repeated, *self._inexact()]

    @cached_property
    def _has_resumed(self) -> bool:
        """Whether it has read a declared checkpoint, has read another file and then continued that one, or has read
        its last checkpoint and found no training left."""
        return self.is_told_to_resume or any(map(self._is_resumed_from, self._read))

    @cached_property
    def _read(self) -> list[Restored]:
        return [old for old in self.restored if old.was_read is not False and not excuses.is_log(old.path)]

    @cached_property
    def _has_started_trainer(self) -> bool:
        """An evaluation reads a checkpoint too. But only a trainer loads the optimizer, or takes up its earlier metrics
        even if it has nothing to add."""
        folders = {names.parent_of(old.path) for old in self.restored if names.is_event_log(old.path)}
        events = filter(names.is_event_log, self.created if folders else ())
        return (
            any(names.parent_of(path) in folders or self.created[path].size < FEW_BYTES for path in events)
            or any(old.change is Change.REOPENED and names.has_rows(old.path) for old in self.restored)
            or any(excuses.is_optimizer(old.path) for old in self._read)
        )

    @cached_property
    def _makes_first_checkpoint(self) -> bool:
        """Whether it is a training that has rightly started again, because no earlier attempt had saved anything."""
        is_saved = any(names.is_checkpoint(path) and names.is_weights(path) for path in self.created)
        return is_saved and not any(excuses.is_model(old.path) for old in self.restored)

    def _is_resumed_from(self, old: Restored) -> bool:
        if old.is_declared or old.change in (Change.REOPENED, Change.OTHER):
            return True
        if names.is_checkpoint(old.path) and self._has_started_trainer:
            return True
        if old.change is Change.APPENDED:
            return bool(old.was_read) and not (old.appended and old.appended.is_surely_repeated)
        return bool(self._successors(old))

    # -- work that was not continued -----------------------------------------------------------------------------------

    def _abandoned(self) -> list[WrittenFile]:
        return [old.file for old in self._last_work if not (self._is_continued(old) or self._may_be_finished(old))]

    @cached_property
    def skipped_items(self) -> list[Restored]:
        """The items at which an attempt has ended, and which were left as they are. Only their content can show
        whether they are finished."""
        last = [old for old in self._last_work if self._is_continued(old) and self._has_further_items(old)]
        earlier = [old for old in self.restored if old.file.sign is Sign.SKIPPED]
        return [old for old in (*earlier, *last) if old.change is Change.NONE and not old.is_declared]

    def _has_further_items(self, old: Restored) -> bool:
        """The end of a list may rightly be short, as the last shard of a data set is."""
        place, sequence = _type_in_folder(old.path), names.sequence_of(old.path)
        return any(_type_in_folder(path) == place or names.sequence_of(path) == sequence for path in self.created)

    def other_items(self, item: Restored) -> dict[bytes, bool]:
        """The files of the same list, each with whether it is known to be finished. There are none if the list was made
        again in another folder."""
        paths = {*self.created, *(old.path for old in self.restored)} - {item.path}
        place, sequence = _type_in_folder(item.path), names.sequence_of(item.path)
        in_sequence = [path for path in paths if names.sequence_of(path) == sequence]
        if 0 < sum(names.name_of(path) == names.name_of(item.path) for path in in_sequence) < len(in_sequence):
            return {}
        others = in_sequence or [path for path in paths if _type_in_folder(path) == place]
        skipped = {old.path for old in self.skipped_items}
        return {path: path not in skipped for path in others}

    @cached_property
    def _last_work(self) -> list[Restored]:
        """That of each attempt that did not finish it, unless this one has resumed. Older files say nothing, because a
        script may write its settings at each start, and skip a stage that is complete."""
        signed = [old for old in self.restored if old.file.sign in UNFINISHED]
        if not signed or self._has_resumed:
            return []
        work = sorted((old for old in self.restored if old.is_work), key=lambda old: old.version.mtime_ns)
        newest_ns = {old.file.attempt: old.version.mtime_ns for old in work}
        return [old for old in signed if old.is_work and old.version.mtime_ns == newest_ns[old.file.attempt]]

    def _is_continued(self, old: Restored) -> bool:
        if old.change is not Change.NONE or old.is_declared:
            return True
        if old.file.sign is Sign.IN_STAGE and (self.programs is None or old.file.stage in self.programs):
            return True
        # The file that a failed step has left empty is skipped like the finished ones before it.
        return bool(old.version.size and (self._successors(old) or self._has_new_siblings(old)))

    def _may_be_finished(self, old: Restored) -> bool:
        """An interruption may have followed the last save. A program that resumes then reads a file of that save, and
        finds nothing left to do."""
        if old.file.sign is Sign.FAILED:
            return self._preceded_training(old)
        interval_ns = old.file.interval_ms * 1_000_000
        save = [one.path for one in self._read if abs(one.version.mtime_ns - old.version.mtime_ns) <= interval_ns]
        is_idle = self._has_started_trainer or all(map(excuses.is_log, self.created))
        return any(is_idle or names.is_checkpoint(path) for path in save)

    def _preceded_training(self, old: Restored) -> bool:
        """Whether it is data, such as a download, after which a training began that this attempt has done again."""
        if excuses.is_model(old.path) or not any(map(excuses.is_model, self.created)):
            return False
        later = (one for one in self.restored if one.version.mtime_ns > old.version.mtime_ns)
        return any(excuses.is_metrics(one.path) and self._is_continued(one) for one in later)

    def _is_half_written(self, old: Restored) -> bool:
        if old.file.sign not in (Sign.OPEN, Sign.APPENDING) or old.change is not Change.NONE or not old.is_work:
            return False
        is_save = names.is_weights(old.path) or names.is_checkpoint(old.path)
        if old.is_declared or (is_save and self._has_resumed):
            return False
        return not self._is_superseded(old)

    def _is_superseded(self, old: Restored) -> bool:
        """Whether the program opens a file with a new name at each start. One that writes a sequence of shards skips
        the half-written one instead."""
        successors = self._successors(old)
        if not successors or old.file.sign is Sign.APPENDING:
            return bool(successors)
        kin = [other.file for other in self.restored if _kind(other.path) == _kind(old.path)]
        signs = [file.sign for file in kin if file.attempt == old.file.attempt]
        return signs == [Sign.OPEN] * len(successors)

    def _successors(self, old: Restored) -> list[bytes]:
        """The new files that have its name, apart from numbers and folders, and are no copies of it."""
        alike = self._created_by_kind.get(_kind(old.path), [])
        if old.was_read is False:
            return alike
        in_sequence = names.sequence_of(old.path)
        is_other = {path: self.created[path].content != old.version.content for path in alike}
        return [path for path in alike if is_other[path] or names.sequence_of(path) == in_sequence]

    @cached_property
    def _created_by_kind(self) -> Mapping[bytes, list[bytes]]:
        by_kind = defaultdict[bytes, list[bytes]](list)
        for path in self.created:
            by_kind[_kind(path)].append(path)
        return by_kind

    def _has_new_siblings(self, old: Restored) -> bool:
        """Whether it is the result for one item, and the attempt has added those for further items."""
        earlier = Counter(_type_in_folder(other.path) for other in self.restored)[_type_in_folder(old.path)]
        added = Counter(map(_type_in_folder, self.created))[_type_in_folder(old.path)]
        if old.file.is_rewritten or not added:
            return False
        return min(earlier, added) > 1 if old.was_read else earlier + added >= COLLECTION

    # -- files that their snapshot could not capture -------------------------------------------------------------------

    def _inexact(self) -> Iterator[WrittenFile]:
        """Such a file may not match the others, so it spoils the result unless it was replaced before any read. In a
        gang only a read counts, because each member has a copy, and only one of them may replace it."""
        for old in self.restored:
            if old.file.sign is Sign.INEXACT_READ:
                yield old.file
            elif old.file.sign is Sign.INEXACT and old.is_work:
                if old.was_read:
                    yield old.file._replace(sign=Sign.INEXACT_READ)
                elif old.change is not Change.OTHER and self.nodes == 1:
                    yield old.file

    # -- work that was repeated ----------------------------------------------------------------------------------------

    def _is_repeated(self, old: Restored) -> bool:
        if old.file.sign is Sign.REPEATED:
            return old.change is not Change.OTHER
        rows = old.appended
        if rows is None or not old.is_work or old.is_declared or self._has_resumed:
            return False
        if self._makes_first_checkpoint:  # a later interruption would repeat the rows since a checkpoint too
            return False
        if excuses.may_be_marker(old.path) and rows.most_rows < self.number:  # a line for each start
            return False
        if rows.is_surely_repeated or (old.was_read is False and len(rows.repeated) > 1):
            return True
        return self._is_blind and bool(rows.repeated or rows.counts_again)

    @cached_property
    def _is_blind(self) -> bool:
        """Whether no file can have told the program where to continue. It has read none, and has written to each one
        whose mere existence could have been a sign."""
        is_unread = all(old.was_read is False for old in self.restored)
        unchanged = (old.path for old in self.restored if old.change is Change.NONE)
        return self.nodes == 1 and is_unread and all(map(excuses.is_log, unchanged))


def left_to_lower_ranks(own: Sequence[WrittenFile], lower: Sequence[WrittenFile]) -> set[bytes]:
    """The files of a gang member for which a lower rank is judged. One that saves the state may tell the others where
    to continue. And a file that several ranks write, such as a shard or a download, is continued by all or by none."""
    work = [file for file in lower if not excuses.is_log(file.path)]
    has_state = any(file.is_rewritten or excuses.is_model(file.path) or names.is_weights(file.path) for file in work)
    kinds = {_kind(file.path) for file in work}
    return {file.path for file in own if has_state or _kind(file.path) in kinds}


def _kind(path: bytes) -> bytes:
    return names.sequence_of(names.name_of(path))


def _type_in_folder(path: bytes) -> tuple[bytes, bytes]:
    return names.parent_of(path), names.suffix(path)


# -- rows that were added ----------------------------------------------------------------------------------------------


class Appended(NamedTuple):
    """Compares the bytes that an attempt has added to a file with those that the job had written before.

    A program that writes the same file again from its start also seems to have added to it. So only added rows that go
    back to the beginning show anything. The fields are the `first` and the `last` bytes of the earlier content, and the
    first that were `added`. Each has at most `WINDOW_BYTES`.
    """

    first: bytes
    last: bytes
    added: bytes

    @property
    def _beginnings(self) -> tuple[bytes, bytes]:
        """A header may have been written only once."""
        return self.first, self.first.partition(b"\n")[2]

    @property
    def repeated(self) -> list[bytes]:
        """The earlier rows, if the added ones begin with all of them. Content that repeats itself anyway is no sign."""
        for earlier in self._beginnings:
            half = len(earlier) // 2
            if earlier and self.added.startswith(earlier) and earlier.find(earlier[half:]) == half:
                return earlier.splitlines()
        return []

    @property
    def is_surely_repeated(self) -> bool:
        return len(set(self.repeated)) >= DISTINCT_ROWS or len(self.repeated) >= ANY_ROWS

    @property
    def counts_again(self) -> bool:
        """Whether a column that numbers the rows starts again. It does not count if another one has gone on to its
        next value, as in a nested loop."""
        last = _columns(self.last.splitlines()[-2:])
        for added in (self.added, self.added.partition(b"\n")[2]):
            new = _columns(added.splitlines()[:COUNTED_ROWS])
            pairs = zip(last, new, strict=False)
            if any(len({*old}) == 1 and later[0] == old[0] + 1 for old, later in pairs):
                return False
            for earlier in self._beginnings:
                pairs = zip(_columns(earlier.splitlines()[:COUNTED_ROWS]), new, strict=False)
                if any(old == later and len({*old}) == COUNTED_ROWS for old, later in pairs):
                    return True
        return False

    @property
    def most_rows(self) -> int:
        return max(self.first.count(b"\n"), self.added.count(b"\n"))


def _columns(rows: list[bytes]) -> list[tuple[int, ...]]:
    """The integers in these rows, by their position."""
    return list(zip(*(map(int, _INTEGER.findall(row)) for row in rows), strict=False))
