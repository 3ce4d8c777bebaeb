"""Queries about named files and jobs' outputs, for users, workers and the replication loops."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Annotated, Any, NamedTuple, NotRequired

from typing_extensions import TypedDict

from coordination.job_warnings import INPUTS, JobWarning
from coordination.jobs.records import (
    ArrayRow,
    Input,
    JobRecord,
    LeftByMembers,
    LeftFiles,
    SavedFields,
    SavedFiles,
)
from coordination.jobs.values import choices
from coordination.jobs.values.kept_paths import WRITTEN, Kept
from coordination.queue.tables import deleted_files, file_times, lineage
from coordination.queue.tables import logs as log_table
from coordination.queue.tables.files import FileTable, owner_of
from coordination.queue.tables.lineage import Lineage
from coordination.queue.tables.snapshots import Recorded, of_earlier_attempts, recorded
from coordination.queue.tables.tree_refs import CANDIDATES, DEFINITION, NAME, SCHEDULE, TREE_REFS
from coordination.queue.versions import choosing, keeping, rolling_back
from coordination.reads.files import usage as file_usage
from coordination.reads.files.live_snapshots import hosts_of, live_trees, oldest_reserves
from coordination.reads.files.owners import FileOwners
from coordination.reads.files.spare_snapshots import spare_snapshots
from coordination.responses import At, says


class FileVersion(TypedDict):
    """One version of named files."""

    name: str
    version: int
    root: Annotated[str, says("digest of the file listing")]
    size: Annotated[int, says("bytes")]
    files: int
    kind: str
    tags: list[str]
    copies: Annotated[int, says("requested number of replicas; 0: the setting files.copies; -1: every node")]
    created_at: At
    user: Annotated[str | None, says("owner of the name; if null, only admins can change it")]
    nodes: Annotated[list[str], says("nodes that store this version")]
    times: NotRequired[Annotated[str, says("the encoded modification times of the files; not in a list of names")]]
    made_by: NotRequired[Annotated[Lineage, says("only if a job has made it")]]
    pinned: NotRequired[bool]
    held: NotRequired[
        Annotated[bool, says("a pin, a tag, the definition, an unfinished job or a reader of `@new` needs it")]
    ]
    withdrawn_at: NotRequired[Annotated[float, says("unix seconds; only for a version that a roll-back has withdrawn")]]
    missing: NotRequired[Annotated[str, says("why no live node stores it, such as `lost with node n2`")]]


class NameVersion(NamedTuple):
    """One version of a name."""

    name: str
    version: int
    root: str
    size: int
    files: int
    kind: str
    tags: str  # with spaces between them
    copies: int
    at_ms: int
    times: str = ""  # see `coordination.jobs.values.file_times`; lists of several names omit it
    withdrawn_ms: int = 0

    def as_input(self) -> Input:
        """This version in a job's spec."""
        pinned: Input = {"name": self.name, "version": self.version, "root": self.root}
        return pinned | {"times": self.times} if self.times else pinned

    def as_json(self, user: str | None, nodes: list[str]) -> FileVersion:
        shown: FileVersion = {
            "name": self.name,
            "version": self.version,
            "root": self.root,
            "size": self.size,
            "files": self.files,
            "kind": self.kind,
            "tags": self.tags.split(),
            "copies": self.copies,
            "created_at": self.at_ms / 1000,
            "user": user,
            "nodes": nodes,
        }
        if self.withdrawn_ms:
            shown["withdrawn_at"] = self.withdrawn_ms / 1000
        return shown | {"times": self.times} if self.times else shown


class LeftOutputs(NamedTuple):
    """The outputs of one attempt, or of one member of a gang."""

    attempt: int
    rank: int
    root: str
    size: int
    files: int
    ok: int
    times: str = ""
    second: LeftOutputs | None = None  # see `Outputs.packed`

    def as_json(self, kept: Kept | None = None) -> LeftFiles:
        attempt, rank, root, size, files, ok, times, second = self
        left: LeftFiles = {"attempt": attempt, "rank": rank, "root": root, "size": size, "files": files, "ok": bool(ok)}
        if second is not None and kept == WRITTEN:
            left["passed_on"] = {"root": second.root, "size": second.size, "files": second.files}
            if second.times:
                left["passed_on"]["times"] = second.times
        elif second is not None:
            left["project"] = {"root": second.root, "size": second.size, "files": second.files}
        if times:
            left["times"] = times
        return left


class SavedBy(NamedTuple):
    """A checkpoint with weights that a job has saved for its next attempt."""

    name: str
    root: str
    size: int
    files: int
    attempt: int
    at_ms: int

    def as_json(self) -> SavedFiles:
        return {
            "name": self.name,
            "root": self.root,
            "size": self.size,
            "files": self.files,
            "attempt": self.attempt,
            "at": self.at_ms / 1000,
        }


_ANY_VERSION = 1 << 62
_COLUMNS = "name, version, root, size, files, kind, tags, copies, at_ms"
_WITH_TIMES = f"{_COLUMNS}, {file_times.OF_VERSION}"
# The next two queries jump from name to name in an index. GROUP BY or DISTINCT would visit every version.
_NEWEST_OF_NAMES = f"""
    WITH RECURSIVE names (listed) AS (
        SELECT min(name) FROM files WHERE name >= :first
        UNION ALL
        SELECT (SELECT min(name) FROM files WHERE name > listed) FROM names
        WHERE substr(listed, 1, length(:prefix)) = :prefix LIMIT :limit
    )
    SELECT {_COLUMNS} FROM names CROSS JOIN files
    ON name = listed AND version = (SELECT max(version) FROM files WHERE name = listed)
    WHERE substr(listed, 1, length(:prefix)) = :prefix ORDER BY listed
"""  # noqa: S608 - a constant
_MODEL_NAMES = f"""
    WITH RECURSIVE names (listed) AS (
        SELECT ''
        UNION ALL
        SELECT (
            SELECT name FROM files INDEXED BY files_of_models
            WHERE name > listed AND (kind = 'model' OR instr(' ' || tags || ' ', ' {choices.PROMOTED} '))
            ORDER BY name LIMIT 1
        ) FROM names WHERE listed IS NOT NULL
    )
    SELECT listed FROM names WHERE listed > '' LIMIT 1000
"""  # noqa: S608 - a constant
_REFERENCES = f"SELECT 1 FROM {TREE_REFS} WHERE root = e.value"  # noqa: S608 - a constant
# A name that asks for a single copy must not take the second one from another owner of the same content.
_COPIES = (
    "SELECT CASE WHEN min(copies) < 0 THEN -1 "  # noqa: S608 - a constant
    f"WHEN max(copies) = 1 AND (min(copies) = 0 OR EXISTS ({_REFERENCES} AND role <> '{NAME}')) THEN 0 "
    "ELSE coalesce(max(copies), 0) END FROM files WHERE root = e.value"
)
# The next two queries return one JSON value, because each row would hand over the interpreter lock.
_WANTED_AMONG = f"SELECT json_group_object(e.value, ({_COPIES})) FROM json_each(?) e WHERE EXISTS ({_REFERENCES})"  # noqa: S608
_CANDIDATES = f"SELECT json_group_array(root) FROM ({CANDIDATES} ORDER BY root LIMIT ?2)"  # noqa: S608
_FOR_LATER_JOBS = f"SELECT root FROM {TREE_REFS} WHERE role IN ('{SCHEDULE}', '{DEFINITION}')"  # noqa: S608


class FileReads:
    """On the connection of a `QueueReader`, whose thread it shares. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self.owners = FileOwners(run)
        self.spare_snapshots = partial(spare_snapshots, run)
        self.live_trees = partial(live_trees, run)
        self.oldest_reserves = partial(oldest_reserves, run)
        self.hosts = partial(hosts_of, run)
        self.deletion = partial(deleted_files.field_of, run)
        self.descendants = partial(rolling_back.descendants, run)
        self.roll_back = partial(rolling_back.RollBack, run)
        self.usage = partial(file_usage.usage, run)
        self.targets = partial(file_usage.targets, run)
        self.logs_of = partial(log_table.of_attempt, run)

    def versions(self, name: str, *, before: int | None = None, limit: int = -1) -> list[NameVersion]:
        """A page of the versions of a name with numbers below `before`, the newest first. By default, all of them."""
        query = f"SELECT {_WITH_TIMES} FROM files WHERE name = ? AND version < ? ORDER BY version DESC LIMIT ?"  # noqa: S608
        return [NameVersion(*row) for row in self._run(query, (name, before or _ANY_VERSION, limit))]

    def users_of(self, names: Iterable[str]) -> dict[str, str]:
        """The owners of those names that have one."""
        return {name: user for name in names if (user := owner_of(self._run, name))}

    def superseded_inputs(self, record: JobRecord | ArrayRow) -> list[JobWarning]:
        """Warnings about the inputs of a job or array with dependencies, if they got a newer version while it waited.
        The user may have expected the version that a dependency stores. Also about sources of which it got a part."""
        sources = record["from"].items()
        warnings = [
            INPUTS(f"{path!r} {source['warning']}", path=path) for path, source in sources if "warning" in source
        ]
        since = record["created_at"] * 1000
        until = ((None if "counts" in record else record["claimed_at"]) or record["finished_at"] or math.inf) * 1000
        inputs_of_dependent = record["inputs"] if record["depends_on"] else {}
        for path, job_input in inputs_of_dependent.items():
            if "name" in job_input and "published_by" not in job_input and "choice" not in job_input:
                rows = self._run(
                    "SELECT version, at_ms FROM files WHERE name = ? AND version > ? ORDER BY version LIMIT 1",
                    (job_input["name"], job_input["version"]),
                )
                warnings += [
                    INPUTS(
                        f"{path!r} is {job_input['name']}@{job_input['version']}, because versions are fixed at "
                        f"submission; {job_input['name']}@{version} was stored later, perhaps by a dependency",
                        path=path,
                    )
                    for version, at_ms in list(rows)
                    if since <= at_ms <= until
                ]
        return warnings

    def all_versions(self, after: tuple[str, int], limit: int) -> list[NameVersion]:
        """A page of all versions of all names, starting after the (name, version) `after`."""
        rows = self._run(
            f"SELECT {_COLUMNS} FROM files WHERE (name, version) > (?, ?) ORDER BY name, version LIMIT ?",  # noqa: S608
            (*after, limit),
        )
        return [NameVersion(*row) for row in rows]

    def newest(self, *, after: str = "", prefix: str = "", limit: int = 1_000) -> list[NameVersion]:
        """The newest version of each name with this prefix, sorted by name and starting after `after`."""
        first = max(prefix, after + " ")  # a space sorts before every character of a name
        rows = self._run(_NEWEST_OF_NAMES, {"first": first, "prefix": prefix, "limit": limit})
        return [NameVersion(*row) for row in rows]

    def model_names(self) -> list[str]:
        """The first thousand names that have a version of the category ``model``, or with the tag ``promoted``."""
        return [name for (name,) in self._run(_MODEL_NAMES, ())]

    def find(self, name: str, version: int, tag: str = "") -> NameVersion | None:
        """One version of a name, as in `choices.Single`: by its number, the newest with a tag, or else the newest."""
        if tag:
            tagged = choosing.newest_with_tag(self._run, name, tag)
            return None if tagged is None else self.find(name, tagged)
        found = next(iter(self.versions(name, before=version and version + 1, limit=1)), None)
        return found if found is not None and version in (0, found.version) else None

    def find_any(self, name: str, version: int, tag: str = "") -> NameVersion | None:
        """Like `find`, but a number also finds a withdrawn version."""
        query = f"SELECT {_WITH_TIMES}, withdrawn_ms FROM withdrawn_versions files WHERE name = ? AND version = ?"  # noqa: S608
        withdrawn = (NameVersion(*row) for row in self._run(query, (name, version)).fetchall())
        return self.find(name, version, tag) or next(withdrawn, None)

    def withdrawn(self, name: str) -> str:
        """The withdrawn versions of a name, such as ``5-9+12``."""
        rows = self._run("SELECT version FROM withdrawn_versions WHERE name = ? ORDER BY version", (name,))
        return choosing.shortened(choices.ranges_text(choices.as_ranges(version for (version,) in rows)))

    def is_gone(self, name: str, version: int) -> bool:
        """Whether this number has been given, and no job can get its version."""
        return version < FileTable(self._run).next_number(name) and self.find(name, version) is None

    def is_pinned(self, version: NameVersion) -> bool:
        query = "SELECT 1 FROM version_holds WHERE name = ? AND version = ? AND tag = ?"
        return bool(self._run(query, (version.name, version.version, keeping.PIN)).fetchall())

    def held(self, versions: Iterable[NameVersion]) -> set[tuple[str, int]]:
        """The names and numbers of those that `keeping` holds. It may also return versions between them."""
        numbers = defaultdict(list)
        for version in versions:
            numbers[version.name].append(version.version)
        return {
            (name, number)
            for name, wanted in numbers.items()
            for number in keeping.held_versions(self._run, name, min(wanted), max(wanted))
        }

    def roots_of(self, name: str, version: int) -> list[str]:
        """Of one version, or of all for 0. They may be withdrawn."""
        query = "SELECT root FROM {} WHERE name = ?1 AND version BETWEEN ?2 AND ?3"
        both = " UNION ALL ".join(map(query.format, ("files", "withdrawn_versions")))
        return [root for (root,) in self._run(both, (name, version, version or _ANY_VERSION))]

    def select(self, name: str, form: str, now_ms: int) -> list[int]:
        """See `choosing.select`."""
        return choosing.select(self._run, name, form, now_ms)

    def newest_with_tag(self, name: str, tag: str, first: int) -> int | None:
        """See `choosing.newest_with_tag`."""
        return choosing.newest_with_tag(self._run, name, tag, first)

    def deleted_among(self, name: str, versions: str) -> str:
        """Such as ``games@3-7 was deleted``, or "" if all of these chosen versions exist."""
        ranges = choices.ranges_of(versions)
        return choosing.deleted(name, ranges, (row[0] for row in choosing.rows_in(self._run, name, ranges)))

    def lineage_of(self, versions: Iterable[NameVersion]) -> dict[tuple[str, int], Lineage]:
        """By name and number, for those of these versions that a job has made."""
        found = (
            (version.name, version.version, lineage.of_version(self._run, version.name, version.version))
            for version in versions
        )
        return {(name, version): made_by for name, version, made_by in found if made_by is not None}

    def left_by(self, seq: int) -> list[LeftOutputs]:
        """The outputs of the attempts of job number `seq`, newest first."""
        rows = self._run(
            "SELECT attempt, rank, o.root, size, files, ok, coalesce(times, '') FROM outputs o "
            "LEFT JOIN output_times USING (seq, attempt, rank) WHERE seq = ? ORDER BY attempt DESC, rank",
            (seq,),
        )
        found = [LeftOutputs(*row) for row in rows]
        seconds = {(-row.attempt, row.rank): row for row in found}  # see `FileTable.publish`
        return [row._replace(second=seconds.get((row.attempt, row.rank))) for row in found if row.attempt > 0]

    def left_between(self, first: int, last: int) -> LeftByMembers:
        """The totals of the outputs of completed attempts, for the jobs between these numbers."""
        row = self._run(
            "SELECT count(DISTINCT seq), sum(files), sum(size) FROM outputs WHERE seq > ? AND seq < ? AND ok",
            (first, last),
        ).fetchone()
        return {"jobs": row[0], "files": row[1] or 0, "size": row[2] or 0}

    def saved_by(self, seq: int, attempt: int, *, completed: bool) -> SavedFields:
        """The fields about snapshots and checkpoints in the record of job number `seq`."""
        snapshots = recorded(self._run, seq)
        if completed:
            snapshots = [snapshot for snapshot in snapshots[:1] if snapshot.has_final_checkpoints]
        query = "SELECT name, root, size, files, attempt, at_ms FROM saved_files WHERE seq = ? ORDER BY n DESC"
        saved = _checkpoints(snapshots) if snapshots else [SavedBy(*row) for row in self._run(query, (seq,))]
        fields: SavedFields = {
            "snapshot": snapshots[0].with_projects() if snapshots else None,
            "checkpoints": [version.as_json() for version in saved],
        }
        kept, dropped = of_earlier_attempts(self._run, seq, attempt)
        if kept:
            fields["earlier_snapshots"] = kept
        if dropped:
            fields["dropped_snapshots"] = dropped
        return fields

    def needed(self, roots: Iterable[str]) -> set[str]:
        """Those of these trees that a name, a job, an array, a schedule or a kind needs."""
        return {root for root, _ in self.wanted_among(list(roots))}

    def wanted_among(self, roots: list[str]) -> list[tuple[str, int]]:
        """As `wanted_copies`, for the needed trees among these, in any order."""
        return list(json.loads(self._run(_WANTED_AMONG, (json.dumps(roots),)).fetchall()[0][0]).items())

    def for_later_jobs(self) -> set[str]:
        """The uploaded working directories of schedules and kinds."""
        return {root for (root,) in self._run(_FOR_LATER_JOBS, ())}

    def wanted_copies(self, after: str, limit: int) -> list[tuple[str, int]]:
        """A page of (root, copies) for the needed trees, sorted by root. `copies` is -1 for every node, and 0 for the
        configured default."""
        wanted: list[tuple[str, int]] = []
        while len(wanted) < limit:
            page, after = self.wanted_page(after, limit)
            wanted += page
            if not after:
                break
        return sorted(wanted)[:limit]

    def wanted_page(self, after: str, limit: int) -> tuple[list[tuple[str, int]], str]:
        """`wanted_among` the next `limit` recorded trees, and the `after` of the next page, or "" after the last."""
        roots = sorted(json.loads(self._run(_CANDIDATES, (after, limit)).fetchall()[0][0]))
        return self.wanted_among(roots), roots[-1] if roots and len(roots) == limit else ""


def _checkpoints(snapshots: Iterable[Recorded]) -> list[SavedBy]:
    """The different contents that $P2P_CHECKPOINT_DIR has in these snapshots; of a gang, that of its first member."""
    found: dict[str, SavedBy] = {}
    for snapshot in snapshots:
        first = snapshot.members.get(0)
        if first is not None and first.checkpoints is not None and not snapshot.ranked.set_aside:
            found[first.checkpoints.root] = SavedBy(first.name, *first.checkpoints, snapshot.attempt, snapshot.at_ms)
    return list(found.values())
