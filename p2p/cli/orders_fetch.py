"""``fetch``: brings home what jobs have left. `results` decides what that is and where it goes, `travel` brings it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

import typer

from coordination.job_warnings import drops_results
from p2p.cli import outcome, terminal, travel
from p2p.cli.call import Answer, Call, JsonObject, order
from p2p.cli.client import CliError, Failed, Usage
from p2p.cli.complete import a_job
from p2p.cli.follow import BRIEF_SECONDS, PATIENCE_SECONDS, Contact, get_with_retries
from p2p.cli.ids import full_id, is_whole
from p2p.cli.landing import Landed
from p2p.cli.orders_output import Interrupted, say
from p2p.cli.pages import pages
from p2p.cli.results import Left, Nothing, Place, left_by, places, why_nothing
from p2p.cli.show import files_of, size_of
from p2p.cli.travel import Wanted

app = typer.Typer()
LOOK_SECONDS = 0.5
NOT_FOUND = 404
MOST_NAMED = 3
MOST_WARNED = 10  # jobs whose warnings are printed

Ask = Callable[[str], JsonObject]
Choose = Callable[[JsonObject, Path], list[Left]]


@order(app, "fetch")
def fetch(
    call: Call,
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="ID… [FOLDER]",
            help="Jobs, arrays or members (ARRAY.INDEX), and where their files go; write ./NAME for a folder that "
            "looks like an id.",
            autocompletion=a_job,
        ),
    ],
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Fetches the files of each job as it ends, until all have ended.")
    ] = False,
    failed: Annotated[
        bool, typer.Option("--failed", help="Also what failed and cancelled jobs have left, into attempt-N.")
    ] = False,
    attempt: Annotated[
        int | None, typer.Option("--attempt", metavar="N", help="What this attempt has left, however it ended.")
    ] = None,
) -> Answer:
    """Fetches what jobs have left in $P2P_OUTPUT_DIR.

    The files of one job come into FOLDER itself, as with rsync; those of an array into a folder a member, FOLDER/INDEX;
    of several jobs or arrays each has a folder by its id. Without FOLDER a new one here has the id as its name. Each
    member of a gang has a folder rank-N.

    What is there already is never changed, so the same order, repeated, brings only what is new, and after Ctrl-C or a
    broken connection goes on where it was. The exit code is 1 if there is nothing to fetch or not everything came.
    That includes results that the node dropped, such as a link that leads out of $P2P_OUTPUT_DIR or an invalid
    result.json: the other files are fetched, and a warning names what is missing.
    """
    client = call.client()
    contact = Contact(say)
    ask: Ask = (lambda path: get_with_retries(client, path, contact)) if watch else client.read
    ids, folder = _sorted_out(words, lambda text: full_id(client, text, ask=ask))
    fetching = _Fetching(
        call,
        ask,
        places(ids, folder),
        lambda record, into: left_by(record, into, attempt=attempt, failed=failed),
        PATIENCE_SECONDS if watch else BRIEF_SECONDS,
    )
    try:
        fetching.bring(fetching.look())
        while watch and not fetching.all_over:
            fetching.bring(fetching.wait())
    except KeyboardInterrupt:
        raise Interrupted("interrupted; what has come stays", "the same order again goes on where it was") from None
    return fetching.answer()


def _sorted_out(words: list[str], find: Callable[[str], str]) -> tuple[list[str], Path | None]:
    """The whole ids, and the folder if the last word is one. What may be both is an id only if there is such a job."""
    *others, last = words
    if others and not is_whole(last) and ("/" in last or last in (".", "..") or Path(last).is_dir()):
        return [find(word) for word in others], Path(last)
    ids = [find(word) for word in others]
    try:
        return [*ids, find(last)], None
    except Failed as error:
        if not others or error.status != NOT_FOUND or is_whole(last):
            raise
    except Usage:
        if not others or not last:
            raise
    return ids, Path(last)


class _Fetching:
    """What has been brought so far, and what is still to come."""

    def __init__(self, call: Call, ask: Ask, where: list[Place], choose: Choose, patience: float) -> None:
        assert call.last_client is not None
        self._client, self._as_json, self._ask, self._choose = call.last_client, call.as_json, ask, choose
        self._where, self._patience = where, patience
        self._counts: dict[str, JsonObject] = {}  # array -> its members by state, when they were last looked at
        self._known: set[tuple[str, int, int]] = set()
        self._nothing: dict[str, Nothing] = {}
        self._warnings: dict[str, list[str]] = {}  # by job
        self._brought: list[JsonObject] = []
        self._there = 0
        self._problems: list[JsonObject] = []
        self.all_over = False

    def wait(self) -> list[Left]:
        """What jobs have left that have ended since the last look; returns when there is some, or all have ended."""
        with terminal.progress("waiting", None) as bar:
            while True:
                began = time.monotonic()
                found = self.look()
                if found or self.all_over:
                    return found
                bar.say("; ".join(outcome.counts({"counts": counts}) for counts in self._counts.values()))
                time.sleep(max(LOOK_SECONDS, 3 * (time.monotonic() - began)))

    def look(self) -> list[Left]:
        """What is to be fetched and was not there at the last look."""
        found: list[Left] = []
        self.all_over = True
        for id, folder in self._where:
            record = self._ask(f"/jobs/{quote(id, safe='')}")
            self.all_over &= outcome.is_over(record)
            if "counts" not in record:
                found += self._new(record, folder)
            elif self._counts.get(id) != record["counts"]:
                self._counts[id] = record["counts"]
                members = [left for member in self._members(id) for left in self._new(member, folder)]
                found += sorted(members, key=lambda left: int(left.job.partition(".")[2]))
        return found

    def _new(self, record: JsonObject, folder: Path) -> list[Left]:
        chosen = self._choose(record, folder)
        # The warnings are those of the newest attempt. They do not concern the files of another one.
        is_result = record["state"] == "completed" and not chosen
        if is_result or any(left.attempt == record["attempt"] for left in chosen):
            self._warn(record)
        if chosen:
            self._nothing.pop(record["id"], None)
        else:
            self._nothing[record["id"]] = Nothing.of(record)
        found = [left for left in chosen if left[:3] not in self._known]
        self._known.update(left[:3] for left in found)
        return found

    def _warn(self, record: JsonObject) -> None:
        if record["id"] in self._warnings or not (warnings := outcome.warnings(record)):
            return
        self._warnings[record["id"]] = warnings
        for line in outcome.warning_lines(record) if len(self._warnings) <= MOST_WARNED else ():
            say(line)

    def _members(self, array: str) -> Iterator[JsonObject]:
        for jobs, _ in pages(self._ask, {"array": array}, 0):
            yield from jobs

    def bring(self, found: list[Left]) -> None:
        """Fetches these, and says of each that it has come."""
        if not found:
            return
        lefts = iter(found)
        wanted = [Wanted(left.root, left.into, left.ended_at) for left in found]
        travel.fetch_all(
            self._client, wanted, lambda _, landed: self._came(next(lefts), landed), patience=self._patience
        )

    def _came(self, left: Left, landed: Landed | CliError) -> None:
        if isinstance(landed, CliError):
            self._problems.append({"job": left.job, "error": landed.sentence, "exit_code": landed.code})
            say(landed.sentence)
            return
        self._brought.append(
            {**left._asdict(), "into": str(left.into), "new_files": landed.files, "differing": list(landed.differing)}
        )
        if landed.is_new and not self._as_json:
            terminal.show([f"{terminal.plain(left.into)}: {files_of(landed.files)}, {size_of(landed.size)}"])
        self._there += not landed.is_new and not landed.differing
        if landed.differing:
            say(f"left alone, for it differs from what {left.job} has left: {differing(landed)}")

    def answer(self) -> Answer:
        """Raises Failed if there was nothing to fetch."""
        reasons = why_nothing(sorted(self._nothing.values(), key=lambda job: (len(job.id), job.id)))
        if len(self._warnings) > MOST_WARNED:
            say(f"warning: {len(self._warnings):,} jobs have warnings; --json lists all of them")
        if not self._brought and not self._problems:
            sentence, hint = reasons[0] if reasons else ("there is nothing to fetch", "")
            raise Failed("; ".join([sentence, *(more for more, _ in reasons[1:])]), hint)
        if not self._as_json:
            for sentence, hint in reasons:
                say(f"{sentence}; {hint}")
            if self._problems:
                say("the same order again brings what is missing")
        differs = any(one["differing"] for one in self._brought)
        dropped = any(drops_results(warning) for warnings in self._warnings.values() for warning in warnings)
        return Answer(
            {
                "fetched": self._brought,
                "nothing": [job._asdict() for job in self._nothing.values()],
                "problems": self._problems,
                "warnings": [{"job": job, "warning": one} for job, some in self._warnings.items() for one in some],
            },
            [f"{self._there} {'was' if self._there == 1 else 'were'} there already"] if self._there else [],
            self._problems[0]["exit_code"] if self._problems else int(differs or dropped),
        )


def differing(landed: Landed) -> str:
    """The first paths that were left alone."""
    more = len(landed.differing) - MOST_NAMED
    named = ", ".join(str(landed.path / name) for name in landed.differing[:MOST_NAMED])
    return f"{named} and {more} more" if more > 0 else named
