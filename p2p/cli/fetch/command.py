"""``fetch``: downloads the files of jobs, once or until the jobs have finished.

`results` decides which files those are and where they go, `transfers` downloads them, and `fetch_report` prints.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from coordination.jobs import outcome
from coordination.jobs.ids import is_whole
from coordination.jobs.received import AnyRecord, get_record
from p2p.cli import transfers
from p2p.cli.call import CommandResult, Invocation, argument, command, flag, option
from p2p.cli.client import CliClient, add_other_nodes
from p2p.cli.complete import a_job
from p2p.cli.fetch import best_run
from p2p.cli.fetch.report import FetchReport, check_destination
from p2p.cli.follow import BRIEF_SECONDS, PATIENCE_SECONDS, Contact, get_with_retries
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import split_number
from p2p.cli.jobs.logs import WaitInterrupted
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.transfer.fetching import other_jobs
from p2p.transfer.fetching.fetch_record import FinalResult, final_result, is_among, request_bodies
from p2p.transfer.fetching.job_changes import Ask, JobRecordWatch
from p2p.transfer.fetching.landing import Landed, WantedTrees
from p2p.transfer.fetching.results import (
    TRIES,
    AttemptChoice,
    AttemptDownload,
    FetchDestination,
    folder_of,
    left_by,
    places,
    snapshot_of,
)
from p2p.transfer.fetching.selection import PathSelection

app = typer.Typer()
LOOK_SECONDS = 0.5
IDLE_FACTOR = 10  # a watch waits this many times as long as its requests took
NOT_FOUND = 404
MOST_COMPARED = 3  # jobs whose checkpoint files are looked for among their outputs


@command(app, "fetch")
def fetch(
    call: Invocation,
    words: Annotated[
        list[str],
        argument(
            "ID… [FOLDER]",
            "Jobs, arrays, runs (ARRAY.INDEX) or components (JOB/NAME), and the destination folder. Write ./NAME "
            "for a folder that looks like an id.",
            a_job,
        ),
    ],
    watch: Annotated[
        bool, flag("--watch -w", "Keep downloading the outputs as running jobs save them, until all jobs finish.")
    ] = False,
    include: Annotated[
        list[str] | None, option("--include", "PATTERN", "Fetch only files that match (.gitignore syntax). Repeatable.")
    ] = None,
    exclude: Annotated[
        list[str] | None, option("--exclude", "PATTERN", "Skip files that match (.gitignore syntax). Repeatable.")
    ] = None,
    checkpoints: Annotated[
        bool, flag("--checkpoints", "Fetch the files of $P2P_CHECKPOINT_DIR instead of the outputs.")
    ] = False,
    completed: Annotated[bool, flag("--completed", "Skip jobs that have not completed.")] = False,
    failed: Annotated[
        bool, flag("--failed", "Put the files of failed and cancelled jobs into attempt-N; skip unfinished jobs.")
    ] = False,
    attempt: Annotated[
        int | None,
        option(
            "--attempt",
            "N",
            "Fetch the outputs or the last snapshot of this attempt, into attempt-N unless it completed.",
        ),
    ] = None,
    overwrite: Annotated[
        bool, flag("--overwrite", "Replace local files that differ, even if they are yours or another job's.")
    ] = False,
    best: Annotated[
        str | None,
        option(
            "--best",
            "METRIC",
            "Fetch only the completed run with the lowest value of this metric, or with the highest for "
            "METRIC:max. METRIC:last and METRIC:last:max compare the last values. A name such as acc needs :max or "
            ":min. With --watch, wait until all runs have finished.",
        ),
    ] = None,
    desc: Annotated[bool, flag("--desc", "With --best, choose the highest value.")] = False,
    code: Annotated[
        bool, flag("--code", "Fetch the directory that --working-dir uploaded instead of the outputs.")
    ] = False,
) -> CommandResult:
    """Download the outputs of jobs: their --output paths and the contents of $P2P_OUTPUT_DIR.

    A job that is running, has failed or was cancelled gives its newest files. The output names its state and their age.

    One job's files go into FOLDER itself, an array's into FOLDER/INDEX, and those of several jobs into FOLDER/ID. The
    default FOLDER is the job's id. The files from all nodes of a multi-node job are merged. With --best, the best
    run's files go into FOLDER itself, and replace those of an earlier best run.

    Run the command again to update the folder or to resume a download. Only changed files are downloaded. Files that
    fetch wrote for the same job are replaced or deleted to follow the job. Files that you changed or created are left
    alone, and named if they differ from the job's. A folder that has another job's files is rejected without
    --overwrite.

    The exit code is 1 if you get less than you asked for: a job or a run of an array has no final result, a result was
    dropped or deleted, or a file was left alone. To ask for a part, use --completed, --failed, --attempt or --best.
    """
    if completed and failed:
        raise Usage("--completed and --failed exclude each other")
    if best is None and desc:
        raise Usage("--desc needs --best", "name a metric, as in --best accuracy --desc")
    if best is not None and (failed or attempt is not None):
        raise Usage("--best chooses among completed runs, so it excludes --failed and --attempt")
    objective = None if best is None else best_run.objective(best, desc=desc)
    client = call.client()
    contact = Contact(say)
    ask: Ask = (lambda path: get_with_retries(client, path, contact)) if watch else client.read
    # After ids and numbers alone, a last word is a folder even if a job has that name.
    names = len(words) == 1 or not all(word[:1].isdigit() for word in words[:-1])
    ids, folder = _sorted_out(words, lambda text: full_id(client, text, ask=ask, names=names or text in words[:-1]))
    if code:
        from p2p.cli.fetch.code import fetch_code

        if len(ids) > 1 or watch or checkpoints or completed or failed or attempt is not None or best is not None:
            raise Usage("--code takes one job, and only the options --include, --exclude and --overwrite")
        return fetch_code(client, ids[0], folder, PathSelection(include or (), exclude or ()), overwrite=overwrite)
    choice, selection = (
        AttemptChoice(attempt, failed, completed, checkpoints),
        PathSelection(include or (), exclude or ()),
    )
    report = FetchReport(choice, selection, as_json=call.as_json)
    fetching = _Fetching(client, ask, report, choice, selection, overwrite=overwrite, watch=watch)
    try:
        if watch:
            add_other_nodes(client)
        if objective is None:
            fetching.run(places(ids, folder))
        else:
            if watch:
                _wait_for(ask, ids)
            report.best = best_run.choose(client, ids, objective, as_json=call.as_json)
            fetching.run_best(report.best["id"], folder)
    except KeyboardInterrupt:
        raise WaitInterrupted(
            "interrupted; downloaded files are kept", "run the same command again to resume"
        ) from None
    return report.answer(had_files=fetching.had_files)


def _wait_for(ask: Ask, ids: list[str]) -> None:
    with terminal.progress("waiting", None) as bar:
        for id in ids:
            while not outcome.is_over(record := get_record(ask, id)):
                bar.say(outcome.counts(record) if "counts" in record else record["state"])
                time.sleep(LOOK_SECONDS)


def _sorted_out(words: list[str], find: Callable[[str], str]) -> tuple[list[str], Path | None]:
    """Split the arguments into full ids and an optional folder. An ambiguous last word is an id if that job exists."""
    *others, last = words
    job, _, component = last.rpartition("/")
    if job and job in {word.partition("/")[0] for word in others}:
        with suppress(CommandFailed, Usage):  # by its id, so that a job named like this folder does not count
            return [*map(find, others), find(f"{find(job)}/{component}")], None
    if others and not is_whole(last) and ("/" in last or last in (".", "..") or Path(last).is_dir()):
        return [find(word) for word in others], Path(last)
    ids = [find(word) for word in others]
    if others and split_number(last) and not any(map(split_number, others)):
        return ids, Path(last)  # a folder such as 2026, unless the other jobs are given by number too
    if last in others and not last[:1].isdigit():
        return ids, Path(last)  # a folder that is named after its job
    try:
        return [*ids, find(last)], None
    except CommandFailed as error:
        if not others or error.status != NOT_FOUND or is_whole(last):
            raise
    except Usage:
        if not others or not last:
            raise
    return ids, Path(last)


class _Fetching:
    """Finds the jobs that have new files, and downloads those."""

    def __init__(
        self,
        client: CliClient,
        ask: Ask,
        report: FetchReport,
        choice: AttemptChoice,
        selection: PathSelection,
        *,
        overwrite: bool,
        watch: bool,
    ) -> None:
        self._client, self._ask, self._report, self._choice = client, ask, report, choice
        self._selection, self._overwrite, self._watch = selection, overwrite, watch
        self._folders: dict[str, Path] = {}  # by job
        self._fetched: dict[str, tuple[object, ...]] = {}  # job -> the version that its folder has
        self._with_checkpoints: dict[str, list[tuple[str, str | None]]] = {}  # job -> roots of checkpoints and outputs
        self._final: dict[str, FinalResult] = {}  # job -> its final result
        self._best_folder: Path | None = None
        self.had_files = False

    def run(self, where: list[FetchDestination]) -> None:
        is_best = self._best_folder is not None
        destinations = {self._best_folder or folder: id for id, folder in where}
        for folder, id in () if self._overwrite else destinations.items():
            check_destination(folder, id, is_best=is_best)
        followed = [(JobRecordWatch(self._ask, id), folder) for id, folder in where]
        self._bring(self._look(followed))
        while self._watch and not all(changes.is_over for changes, _ in followed):
            if self.had_files:
                self._report.unmatched_patterns(" so far")
            self._bring(self._wait(followed))
        for changes, _ in followed:
            self._report.saw_all(changes.record)
        for folder, id in destinations.items() if self._overwrite else ():
            if remainder := other_jobs.remainder(folder, id, is_best=is_best):
                say(f"warning: {remainder} too, because --overwrite deletes nothing")
        self._mention_checkpoints()

    def run_best(self, id: str, folder: Path | None) -> None:
        self._best_folder = folder
        self.run(places([id], None))

    def _wait(self, followed: list[tuple[JobRecordWatch, Path]]) -> list[AttemptDownload]:
        """Returns when there are new files, or all jobs have finished."""
        pause = LOOK_SECONDS
        with terminal.progress("waiting", None) as bar:
            while True:
                bar.say("; ".join(outcome.counts(result.record) for result, _ in followed if "counts" in result.record))
                time.sleep(pause)
                began = time.monotonic()
                if (found := self._look(followed)) or all(changes.is_over for changes, _ in followed):
                    return found
                pause = min(max(LOOK_SECONDS, IDLE_FACTOR * (time.monotonic() - began)), BRIEF_SECONDS)

    def _look(self, followed: list[tuple[JobRecordWatch, Path]]) -> list[AttemptDownload]:
        found: dict[str, AttemptDownload | None] = {}
        for changes, folder in followed:
            members = {}
            for record in changes.changed() if self._watch else changes.all():
                self._folders[record["id"]] = self._best_folder or folder_of(record, folder)
                members[record["id"]] = self._choose(record)
            found |= sorted(members.items(), key=lambda member: (len(member[0]), member[0]))
        return [left for left in found.values() if left and self._fetched.get(left.job) != left.version]

    def _choose(self, record: AnyRecord) -> AttemptDownload | None:
        while record.get("component") and record.get("stopping_on"):
            self._report.say_once("waiting for the last files of the components that are still stopping")
            time.sleep(LOOK_SECONDS)
            record = get_record(self._ask, record["id"])
        left = left_by(record, self._folders[record["id"]], self._choice)
        self._report.saw(record, left)
        self._note_checkpoints(record, left)
        if left is not None and (final := final_result(record, left, self._selection)):
            self._final[left.job] = final
        return left

    def _bring(self, found: list[AttemptDownload]) -> None:
        """A snapshot may be deleted while it is downloaded. Then the job's newest files are fetched instead."""
        for _ in range(TRIES):
            superseded = self._download(found)
            found = [left for result in superseded if (left := self._choose(get_record(self._ask, result.job)))]
        for left in found:
            text = f"{left.job} replaces its snapshots faster than they download; skip large files with --exclude"
            self._report.failed(left, CliError(text))

    def _download(self, found: list[AttemptDownload]) -> list[AttemptDownload]:
        """Return the results whose snapshots were replaced during the download."""
        lefts, superseded, complete = iter(found), list[AttemptDownload](), list[FinalResult]()

        def came(_: object, landed: Landed | CliError) -> None:
            left, self.had_files = next(lefts), True
            if isinstance(landed, transfers.Superseded):
                superseded.append(left)
                return
            self._fetched[left.job] = left.version
            if isinstance(landed, CliError):
                self._report.failed(left, landed)
            else:
                self._report.landed(left, landed)
                final = self._final.get(left.job)
                if final and final.left is left and not landed.differing and not landed.conflicts:
                    complete.append(final)

        if found:
            transfers.fetch_all(
                self._client,
                [self._wanted(left) for left in found],
                came,
                patience=PATIENCE_SECONDS if self._watch else BRIEF_SECONDS,
                is_superseded=lambda number: self._is_superseded(found[number]),
            )
        for body in request_bodies(complete, self._client.address):
            self._client.connection.notify("/retention/fetched", body)  # or else they count as never fetched
        return superseded

    def _wanted(self, left: AttemptDownload) -> WantedTrees:
        """All best runs have one owner, so that a better one replaces the files of an earlier one."""
        wanted = left.wanted(self._selection, overwrite=self._overwrite)
        return wanted._replace(owner=other_jobs.BEST_OWNER) if self._best_folder else wanted

    def _is_superseded(self, left: AttemptDownload) -> bool:
        """Runs on the thread of a failed transfer. If the node is down, the request also makes a watch fail over."""
        with suppress(CliError):
            newest = left_by(get_record(self._client.get, left.job), self._folders[left.job], self._choice)
            return newest is None or newest.parts != left.parts
        return False

    def _note_checkpoints(self, record: AnyRecord, left: AttemptDownload | None) -> None:
        outputs = {part.rank: part.root for part in left.parts} if left else {}
        snapshot, attempt = snapshot_of(record, self._choice.attempt), self._choice.attempt
        members = snapshot["members"] if snapshot and attempt in (None, snapshot["attempt"]) else []
        roots = [
            (member["checkpoints"]["root"], outputs.get(member["rank"])) for member in members if member["checkpoints"]
        ]
        self._with_checkpoints.pop(record["id"], None)
        is_skipped = left is None and (
            self._choice.completed or self._choice.failed or self._choice.attempt is not None
        )
        if (
            not self._choice.checkpoints
            and not is_skipped
            and (other := [root for root in roots if root[0] != root[1]])
        ):
            self._with_checkpoints[record["id"]] = other

    def _mention_checkpoints(self) -> None:
        for job, roots in list(self._with_checkpoints.items())[:MOST_COMPARED]:
            if not all(is_among(*pair, self._client.address) for pair in roots):
                attempt = "" if self._choice.attempt is None else f" --attempt {self._choice.attempt}"
                say(f"{job} also has files in $P2P_CHECKPOINT_DIR: p2pctl fetch --checkpoints{attempt} {job}")
                return
