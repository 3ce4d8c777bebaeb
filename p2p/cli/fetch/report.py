"""The messages, ``--json`` document and exit code of ``fetch``.

Each row of ``fetched`` and ``partial`` has ``job``, ``state``, ``attempt``, ``rank``, ``into``, and the time of the
files in ``ended_at`` or ``snapshot_at``.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from pathlib import Path

from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.jobs.states import FINISHED
from coordination.wording import files_of, size_of
from p2p.cli.call import CommandResult, JsonObject
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.system.errors import CliError, CommandFailed
from p2p.transfer.fetching import other_jobs
from p2p.transfer.fetching.landing import Landed
from p2p.transfer.fetching.results import (
    AttemptChoice,
    AttemptDownload,
    NothingToFetch,
    RankTree,
    conflicts,
    differing,
    named,
    why_nothing,
)
from p2p.transfer.fetching.selection import PathSelection
from p2p.transfer.fetching.shortfall import Shortfall

MOST_WARNED = 10  # jobs whose warnings are printed


class FetchReport:
    """Keeps the newest outcome for each job. While watching, each warning is printed only once."""

    def __init__(self, choice: AttemptChoice, selection: PathSelection, *, as_json: bool) -> None:
        self._choice, self._selection, self._as_json = choice, selection, as_json
        self._nothing: dict[str, NothingToFetch] = {}
        self._fetched: dict[str, tuple[AttemptDownload, Landed]] = {}
        self._new_files: dict[str, Counter[int]] = {}  # by job and rank, of the jobs for which something was written
        self._problems: dict[str, CliError] = {}
        self._warnings: dict[str, list[str]] = {}
        self._said: set[str] = set()
        self._shortfall = Shortfall(choice)
        self._unlisted: dict[str, str] = {}  # by array: a message about its runs that have no record
        self.best: JsonObject | None = None  # the run that --best has chosen

    def saw(self, record: AnyRecord, left: AttemptDownload | None) -> None:
        """Notes a job's record, and what will be fetched of it."""
        id = record["id"]
        self._shortfall.saw(record, left)
        is_unused = record["state"] == "cancelled" and not record["attempt"] and outcome.is_part(record)  # a spare copy
        if left is None and not is_unused:
            self._nothing[id] = NothingToFetch.of(record, self._choice.attempt)
        else:
            self._nothing.pop(id, None)
        if record["state"] == "running" and (problem := (record.get("progress") or {}).get("checkpoint_error")):
            self.say_once(f"warning: {id}: {problem}", key=f"{id} snapshot")
        # The warnings are those of the newest attempt. They do not concern the files of another one.
        if (outcome.is_over(record) if left is None else left.attempt == record["attempt"]) and outcome.warnings(
            record
        ):
            self._warnings[id] = outcome.warnings(record)
            for line in outcome.warning_lines(record) if len(self._warnings) <= MOST_WARNED else ():
                self.say_once(line)

    def saw_all(self, record: AnyRecord) -> None:
        """Notes the last record of a job or an array that the user has named."""
        if message := self._shortfall.unlisted(record):
            self._unlisted[record["id"]] = message

    def failed(self, left: AttemptDownload, error: CliError) -> None:
        self._problems[left.job] = error
        self.say_once(error.sentence)

    def landed(self, left: AttemptDownload, landed: Landed) -> None:
        self._problems.pop(left.job, None)
        before = self._fetched.get(left.job)
        if not landed.selected and not landed.is_new and before is None:
            return
        self._fetched[left.job] = left, landed
        has_other_state = left.is_partial if before is None else before[0].state != left.state
        if landed.is_new or has_other_state:
            self._new_files.setdefault(left.job, Counter()).update(landed.files_by_rank)
            if not self._as_json:
                terminal.show([_line(left, landed, name_state=before is not None)])
        if landed.is_refused:
            self.say_once(f"nothing of {left.job} was fetched, because its folder has other files: {differing(landed)}")
        elif landed.differing:
            self.say_once(f"not overwritten, because it differs from the output of {left.job}: {differing(landed)}")
        if landed.conflicts:
            self.say_once(f"warning: {left.job}: {conflicts(landed.conflicts)}")
        if left.has_files_above:
            how = f"p2pctl run --attach {left.job} brings them into its project"
            self.say_once(f"{left.job} also wrote files above the folder where it started; {how}", "above")

    def unmatched_patterns(self, when: str = "") -> None:
        for kind, pattern in self._selection.unmatched():
            self.say_once(f"warning: --{kind} {pattern!r} matches no file{when}")

    def say_once(self, text: str, key: str = "") -> None:
        if (key or text) not in self._said:
            self._said.add(key or text)
            say(text)

    def answer(self, *, had_files: bool) -> CommandResult:
        """Raises Failed if there was nothing to fetch. `had_files`: some job has files, selected or not."""
        nothing = sorted(self._nothing.values(), key=lambda job: (len(job.id), job.id))
        reasons = why_nothing(nothing, self._choice)
        reasons += [(message, f"see its runs: p2pctl job {id}") for id, message in self._unlisted.items()]
        if len(self._warnings) > MOST_WARNED:
            say(f"warning: {len(self._warnings):,} jobs have warnings; --json lists all of them")
        if had_files and not self._problems:
            self.unmatched_patterns()
        if not self._fetched and not self._problems:
            if had_files:
                reasons.insert(0, ("--include and --exclude select no file", "quote patterns, as in --include '*.csv'"))
            sentence, hint = reasons[0] if reasons else ("there is nothing to fetch", "")
            raise CommandFailed("; ".join([sentence, *(more for more, _ in reasons[1:])]), hint)
        partial = [left.job for left, _ in self._fetched.values() if left.is_partial]
        missing = [*self._shortfall.jobs, *self._unlisted]
        differs = any(landed.differing for _, landed in self._fetched.values())
        if not self._as_json:
            for sentence, hint in reasons:
                say(f"{sentence}; {hint}")
            if partial:
                say(f"{named(partial)}: the fetched files are not a final result")
            if skipped := [left for left, _ in self._fetched.values() if left.skips_end]:
                first = skipped[0]
                option = "--failed" if first.state in FINISHED else f"--attempt {first.attempt}"
                say(
                    f"{named([left.job for left in skipped])}: the files are from the last consistent snapshot; "
                    f"for those at the end of the attempt: p2pctl fetch {option} {first.job}"
                )
            if missing and len(partial) < len(self._fetched):
                say(f"the download lacks results of {named(missing)}")
            if differs:
                say("to replace the files that were left alone, add --overwrite")
            if any(getattr(error, "status", None) not in (401, 403) for error in self._problems.values()):
                say("run the same command again to fetch what is missing")
        there = sum(job not in self._new_files and not landed.differing for job, (_, landed) in self._fetched.items())
        codes = [error.code for error in self._problems.values()]
        return CommandResult(
            self._document(),
            [f"{there} {'was' if there == 1 else 'were'} there already"] if there else [],
            codes[0] if codes else int(differs or bool(missing)),
        )

    def _document(self) -> JsonObject:
        rows: dict[bool, list[JsonObject]] = {False: [], True: []}
        for left, landed in self._fetched.values():
            rows[left.is_partial] += [self._row(left, part, landed) for part in left.parts]
        return {
            "fetched": rows[False],
            "partial": rows[True],
            "nothing": [job._asdict() for job in self._nothing.values()],
            "incomplete": [*self._shortfall.jobs, *self._unlisted],
            "problems": [
                {"job": job, "error": error.sentence, "exit_code": error.code} for job, error in self._problems.items()
            ],
            "warnings": [{"job": job, "warning": warning} for job, some in self._warnings.items() for warning in some],
            "unmatched_patterns": [pattern for _, pattern in self._selection.unmatched()],
            **({"best": self.best} if self.best else {}),
        }

    def _row(self, left: AttemptDownload, part: RankTree, landed: Landed) -> JsonObject:
        """A path that is in no rank's own folder is listed in the first rank's row."""
        folders = {f"rank-{left_part.rank}": left_part for left_part in left.parts} if left.rank_folders else {}
        folder = f"rank-{part.rank}" if left.rank_folders else ""
        own = [path for path in landed.differing if folders.get(path.partition("/")[0], left.parts[0]) == part]
        return {
            "job": left.job,
            "state": left.state,
            "attempt": left.attempt,
            **part._asdict(),
            "into": str(left.into / folder),
            "ended_at": None if left.is_snapshot else left.at,
            "snapshot_at": left.at if left.is_snapshot else None,
            "new_files": self._new_files.get(left.job, Counter())[part.rank],
            "differing": [os.path.relpath(path, folder) if folder else path for path in own],
            "conflicts": [
                {"path": os.fsdecode(conflict.path), "kept_at": os.fsdecode(conflict.kept_at)}
                for conflict in landed.conflicts
                if conflict.rank == part.rank
            ],
        }


def check_destination(folder: Path, id: str, *, is_best: bool = False) -> None:
    """Raises CommandFailed if the folder has another job's files."""
    if refusal := other_jobs.refusal(folder, id, is_best=is_best):
        raise CommandFailed(refusal, "choose another folder, or add --overwrite to write over them")


def _line(left: AttemptDownload, landed: Landed, *, name_state: bool) -> str:
    """``results/3: 2 files, 1.2 MB, 1 deleted (running; snapshot taken 4 s ago)``."""
    what = f"{files_of(landed.files)}, {size_of(landed.size)}" if landed.is_new else "up to date"
    deleted = f", {landed.deleted:,} deleted" if landed.deleted else ""
    origin = left.origin(time.time()) if left.is_partial or left.is_replaced else left.state if name_state else ""
    return f"{terminal.plain(left.into)}: {what}{deleted}{f' ({origin})' if origin else ''}"
