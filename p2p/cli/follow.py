"""Follows a job's output until the job finishes, across attempts, node restarts and lost connections.

One thread per stream (and per gang member) copies the log of each attempt in turn. The caller's thread polls the job's
record, which alone determines when the job has finished. After a lost connection, copying resumes at the next byte, so
nothing is repeated and nothing that the node still has is missed. Unavailable output is reported, and an unresponsive
node is abandoned after PATIENCE_SECONDS. Following never affects the job.
"""

from __future__ import annotations

import math
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from coordination.errors import CoordinationError, NodeUnreachable, Refused
from coordination.http.connection import TRANSIENT, concerns_another_node
from coordination.http.endpoint import JsonObject
from coordination.http.logs import SILENCE_SECONDS, LogStream
from coordination.http.observations import LOOPBACK_HOSTS
from coordination.job_warnings import MAY_HANG, Trait, has
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord, as_record, get_record, job_path, records_in
from coordination.links import FAR_SECONDS
from coordination.wording import plain
from p2p.cli.attempt_notice import AttemptNotice, is_backing_off
from p2p.cli.client import CliClient, cli_error
from p2p.cli.output import components as show_components
from p2p.cli.output import jobs as show_jobs
from p2p.system.background import Background
from p2p.system.errors import CliError, CommandFailed

if TYPE_CHECKING:
    from coordination.jobs.records import ComponentRow

BRIEF_SECONDS = 10.0  # how long `JobOutput.copy` retries: enough for an election or a restart
PATIENCE_SECONDS = 120.0
LAST_FILES_SECONDS = 15.0
LOOK_SECONDS, QUICK_LOOK_SECONDS = 2.0, 0.15
FIRST_LOOK_SECONDS = 0.01  # after the end of the output, which the result follows closely; doubled each time
SLOW_AFTER_SECONDS = 5.0
MOST_STARTS_PER_SECOND = 1_500
WAIT_NOTICE_SECONDS = 4.0  # delay before showing why a job has not started
PROGRESS_SECONDS = 10.0  # between reports of the same phase of a preparation
AGAIN_SECONDS = 0.3
LAST_WORDS_SECONDS = 15.0
OVERTIME_SECONDS = 5.0  # of silence, after which a command that is past its time limit gives up a finished job's output
SHORT_JOB_SECONDS, MUCH_AT_RISK_SECONDS = 30.0, 900.0
HOLD_SECONDS = 1  # a far client's request waits this long for the job's end, and shows other changes that much later
NOT_FOUND = 404
MOST_LOGS_AT_ONCE = 16  # that `JobOutput.copy` requests

_CLAUSE = re.compile(r"(?:\S+: |rank \d+ of attempt \d+: )*.+?(?=[:;.] )")  # after the name of a run or rank
_ADDRESSES = re.compile(r"(?<=no node responds) at \S+?(?:, \S+?)*(?=: )")  # the final error lists them
_NUMBER = re.compile(r"[0-9.]+")
_AMOUNT = re.compile(r"(?<= )[0-9][0-9.,]*(?: (?:bytes|MB|GB))?")
Sink = Callable[[bytes], None]
Say = Callable[[str], None]
T = TypeVar("T")


class Closed(Exception):
    """The program that reads our output has closed it."""


class Unwanted(Exception):
    """A sink takes no more of its stream. The job and its other streams are still followed."""


class WaitNotice:
    """Prints why a job has not started after a delay, so that the user notices a job that fits on no node. Each reason
    is shown once, because on a busy cluster the reason often alternates. Then it prints each phase of the job's
    preparation, and repeats one whose progress has changed. `attempts` reports the end of each attempt."""

    def __init__(self, say: Say) -> None:
        self._phase, self._phase_at, self._claimed_at = "", 0.0, time.monotonic()
        self._say, self._since = say, time.monotonic()
        self._shown: set[str] = set()
        self.attempts = AttemptNotice(say)
        self._of_components: dict[tuple[str, str], float] = {}  # (name, reason) -> when it is due; infinite once shown

    def update(self, record: AnyRecord) -> None:
        self.attempts.update(record)
        for row in record.get("components", ())[1:]:
            self._component(row)
        if notice := show_components.only_server_left(record):
            self._say_once(("", notice), notice, WAIT_NOTICE_SECONDS)
        if record.get("state") != "claimed":
            self._phase, self._claimed_at = "", time.monotonic()
        elif record.get("progress"):
            self._prepares(record, time.monotonic() - self._claimed_at)
        is_plain_array = "counts" in record and "components" not in record
        if record.get("state") not in ("waiting", "pending") or is_plain_array or is_backing_off(record):
            self._since = time.monotonic()
            self._shown.clear()
            return
        why = _why_now(record)
        words = _NUMBER.sub("", why)  # `due in 8 s` and `due in 7 s` are the same reason
        if words not in self._shown and time.monotonic() - self._since > WAIT_NOTICE_SECONDS:
            self._shown.add(words)
            self._say(f"{record['id']} is {record['state']}: {why}")

    def before_output(self, record: AnyRecord) -> None:
        """Called from a stream's thread before it writes output of the record's attempt."""

    def _component(self, row: ComponentRow) -> None:
        """Prints each reason why another component does not run, and each of its warnings, once."""
        texts = {warning: (f"warning: {row['name']}: {plain(warning)}", 0.0) for warning in row["warnings"]}
        if ("why" in row and "failed" not in row["counts"]) or row["counts"].keys() == {"completed"}:
            texts[row.get("why", "")] = show_components.line(row), WAIT_NOTICE_SECONDS
        for reason, (text, delay) in texts.items():
            self._say_once((row["name"], _NUMBER.sub("", reason)), text, delay)

    def _say_once(self, key: tuple[str, str], text: str, delay: float) -> None:
        now = time.monotonic()
        if self._of_components.setdefault(key, now + delay) <= now:
            self._of_components[key] = math.inf
            self._say(text)

    def _prepares(self, record: AnyRecord, seconds: float) -> None:
        if seconds > WAIT_NOTICE_SECONDS and (phase := self._new_phase(record)):
            self._say(f"{record['id']}: {phase}")

    def _new_phase(self, record: AnyRecord) -> str:
        phase, now = _why_now(record), time.monotonic()
        is_same = _AMOUNT.sub("", phase) == _AMOUNT.sub("", self._phase)
        if phase == self._phase or (is_same and now - self._phase_at < PROGRESS_SECONDS):
            return ""
        self._phase, self._phase_at = phase, now
        return phase


def _why_now(record: AnyRecord) -> str:
    """Without the error of the previous attempt, which has a line of its own."""
    return show_jobs.why_now(record, time.time())


def preparing_member(ask: Callable[[str], JsonObject], array: AnyRecord) -> AnyRecord | None:
    """A member that its node is preparing, if none of the array runs yet. The others usually wait for the same."""
    if "counts" in array and array["counts"].get("claimed") and not array["counts"].get("running"):
        for member in records_in(ask(f"/jobs?array={array['id']}&state=claimed&limit=1")):
            return get_record(ask, member["id"])
    return None


class WarningNotice:
    """Prints that a job has lost work, or may be hung, while the user can still cancel it. Other warnings are shown
    when it ends."""

    def __init__(self, say: Say) -> None:
        self._say = say
        self._shown: set[tuple[str, str, str]] = set()  # (job, code, attempt)
        self._attempts: dict[str, int | None] = {}  # by job, at the previous update
        self._printed: set[str] = set()

    def final_lines(self, record: AnyRecord) -> list[str]:
        """All warnings of a finished job. Of those that were printed, only the first clause is repeated."""
        lines = []
        for warning in outcome.warning_details(record):
            line, clause = outcome.warning_line(record, warning), _CLAUSE.match(warning["message"])
            if clause and line in self._printed:
                line = outcome.warning_line(record, {**warning, "message": f"{clause[0]} (see above)"})
            lines.append(line)
        return lines

    def update(self, record: AnyRecord) -> None:
        urgent: dict[tuple[str, str, str], str] = {}
        for warning in () if outcome.is_over(record) else outcome.warning_details(record):
            if has(warning, Trait.URGENT):
                fields = warning["fields"]
                key = (str(fields.get("job", record["id"])), warning["code"], str(fields.get("attempt", "")))
                urgent.setdefault(key, outcome.warning_line(record, warning))
        for key, line in urgent.items():
            if key not in self._shown:
                self._printed.add(line)
                self._say(line)
        # A warning of a hang is withdrawn when the job continues, and the next one is shown again.
        withdrawn = self._shown & {(record["id"], MAY_HANG.code, "")}
        is_same_attempt = record["state"] == "running" and self._attempts.get(record["id"]) == record.get("attempt")
        if is_same_attempt and withdrawn.difference(urgent):
            self._say(f"{record['id']} continues, and is no longer suspected to hang")
        self._attempts[record["id"]] = record.get("attempt")
        self._shown = (self._shown - withdrawn) | urgent.keys()


class RiskNotice:
    """Prints the work at risk when a save of a longer job is first protected, and whenever it reaches a new high."""

    def __init__(self, say: Say) -> None:
        self._say, self._since, self._limit, self._is_protected = say, time.monotonic(), MUCH_AT_RISK_SECONDS, False

    def update(self, record: AnyRecord) -> None:
        if not (risk := record.get("at_risk")):
            return
        if risk["seconds"] >= self._limit:
            self._limit = 4 * risk["seconds"]
            self._say(f"at risk if its machine is lost: {risk['says']}")
        elif risk["is_protected"] and not self._is_protected and time.monotonic() - self._since >= SHORT_JOB_SECONDS:
            self._is_protected = True
            self._say(f"its checkpoints are copied to another node; at risk now: {risk['says']}")


class LaterJobs:
    """While a command waits for one job, passes the records of those that it waits for next to `on_record`. It
    requests one record every LOOK_SECONDS."""

    def __init__(self, client: CliClient, ids: Iterable[str], on_record: Callable[[AnyRecord], None]) -> None:
        self._client, self._ids, self._on_record = client, deque(ids), on_record
        self._looked = time.monotonic()

    def look(self, current: str) -> None:
        if current in self._ids:
            self._ids.remove(current)
        if self._ids and time.monotonic() - self._looked >= LOOK_SECONDS:
            id = self._ids.popleft()
            with suppress(CliError):  # the command reports it when it waits for that job
                self._on_record(record := get_record(self._client.get, id))
                if outcome.is_over(record):
                    return
            self._ids.append(id)
            self._looked = time.monotonic()


class Contact:
    """Tracks how long the node has been unresponsive, and gives up after `patience` seconds. Shared by all threads."""

    def __init__(self, say: Say, patience: float | None = None) -> None:
        self._say, self._since, self._warned = say, time.monotonic(), False
        self._patience = PATIENCE_SECONDS if patience is None else patience
        self.fastest_seconds = math.inf  # of the requests so far
        self.can_hold = True

    def answered(self) -> None:
        self._since, self._warned = time.monotonic(), False

    def failed(self, error: CliError) -> None:
        """Record a failed request. Raise the error if the patience is exhausted, otherwise pause briefly."""
        silent = time.monotonic() - self._since
        if silent > self._patience:
            raise error
        if silent > 2.0 and not self._warned:
            self._warned = True
            self._say(f"{_ADDRESSES.sub('', error.sentence)}; retrying")
        time.sleep(AGAIN_SECONDS)

    def await_cluster(self) -> bool:
        """Returns whether it has waited for the end of an outage, which only ``run`` on a terminal does."""
        return False

    def across_outages(self, call: Callable[[], T]) -> T:
        """The result of a call that may be repeated after `await_cluster`."""
        return call()


def job_record(client: CliClient, job_id: str, contact: Contact, until: float | None = None) -> AnyRecord:
    """The job's record. Raises as `get_with_retries` does."""
    return as_record(get_with_retries(client, job_path(job_id), contact, until))


def _may_hold(client: CliClient, contact: Contact, until: float | None) -> bool:
    """Whether to wait at the node instead of polling. A slow node on this machine is busy, and not far. A deadline may
    leave the node no time to wait."""
    is_far = FAR_SECONDS < contact.fastest_seconds < math.inf
    if not (is_far and contact.can_hold):
        return False
    if client.connection.node.host in LOOPBACK_HOSTS or client.connection.policy.deadline is not None:
        return False
    return until is None or time.monotonic() + HOLD_SECONDS < until


def _held_record(client: CliClient, job_id: str, contact: Contact, until: float | None) -> AnyRecord:
    """The job's record when the job finishes, or after HOLD_SECONDS. Raises as `get_with_retries` does."""
    try:
        response = client.get(f"{job_path(job_id)}?wait={HOLD_SECONDS}")
    except CommandFailed:  # a node limits the number of waiting requests
        contact.can_hold = False
    except CliError as error:
        contact.failed(error)
    else:
        contact.answered()
        return as_record(response)
    return job_record(client, job_id, contact, until)


def when_stopped(
    client: CliClient, record: AnyRecord, say: Say, until: float | None, contact: Contact | None = None
) -> AnyRecord:
    """The record of a finished job with its last files. A cancelled one is stopped only then, and may still save. Its
    user may have cancelled it because of a stalled link, so only a component is awaited for long."""
    if not record.get("component"):
        latest = time.monotonic() + LAST_FILES_SECONDS
        until = latest if until is None else min(until, latest)
    if record.get("stopping_on"):
        say("waiting for the program to exit, and for its last files")
    while record.get("stopping_on") and not is_past(until):
        time.sleep(QUICK_LOOK_SECONDS)
        record = job_record(client, record["id"], contact or Contact(say))
    return record


def get_with_retries(client: CliClient, path: str, contact: Contact, until: float | None = None) -> JsonObject:
    """The response to a GET, repeated while there is no leader. Raises Failed, and Unreachable after PATIENCE_SECONDS,
    or at `until` (monotonic seconds)."""
    while True:
        sent_at = time.monotonic()
        try:
            response = client.get(path)
        except CommandFailed as error:
            if error.status not in TRANSIENT or is_past(until):
                raise
            contact.answered()
            time.sleep(AGAIN_SECONDS)
        except CliError as error:  # unreachable, or the outcome is unknown
            if is_past(until):
                raise
            contact.failed(error)
        else:
            contact.answered()
            contact.fastest_seconds = min(contact.fastest_seconds, time.monotonic() - sent_at)
            return response


def is_past(until: float | None) -> bool:
    return until is not None and time.monotonic() >= until


def wait(
    client: CliClient,
    job_id: str,
    contact: Contact,
    *,
    until: float | None = None,
    on_record: Callable[[AnyRecord], None] = lambda record: None,
) -> AnyRecord:
    """Poll a job or array until it finishes, or until `until` (monotonic seconds). Passes each record to
    `on_record`."""
    began = time.monotonic()
    record = job_record(client, job_id, contact, until)
    while True:
        on_record(record)
        now = time.monotonic()
        if outcome.is_over(record) or (until is not None and now >= until):
            return record
        if _may_hold(client, contact, until):
            record = _held_record(client, job_id, contact, until)
            continue
        pause = QUICK_LOOK_SECONDS if now - began < SLOW_AFTER_SECONDS else LOOK_SECONDS / 4
        pause = max(pause, min(_least_seconds_left(record), LOOK_SECONDS))
        time.sleep(pause if until is None else min(pause, max(until - now, 0.0)))
        record = job_record(client, job_id, contact, until)


def _least_seconds_left(record: AnyRecord) -> float:
    """How long a fast cluster needs to start the remaining members of an array. Its summary is costly to poll."""
    if "counts" not in record:
        return 0.0
    return (record["counts"].get("pending", 0) + record.get("to_come", 0)) / MOST_STARTS_PER_SECOND


class JobLogStream(NamedTuple):
    """One log of a job: stdout or stderr; for a gang, that of the member with this rank."""

    stream: str
    rank: int | None = None

    def __str__(self) -> str:
        return self.stream if self.rank is None else f"{self.stream} of rank {self.rank}"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSelection:
    """The part of a log to read. `attempt` restricts it to one attempt."""

    attempt: int | None = None
    tail: int | None = None
    offset: int | None = None
    limit: int | None = None
    rank: int | None = None
    node: str | None = None


class JobOutput:
    """The output of one job. `copy` writes the current output, and `follow` continues until the job finishes. A sink
    receives each chunk, and ``b""`` at the end of an attempt's log. The sinks of the sources in `exact` get only the
    job's own bytes, without a notice at a gap. `logs` shows what was read of each source, by attempt."""

    def __init__(
        self,
        client: CliClient,
        job_id: str,
        sinks: Mapping[JobLogStream, Sink],
        say: Say,
        part: LogSelection,
        *,
        exact: Collection[JobLogStream] = (),
        contact: Contact | None = None,
    ) -> None:
        self._client, self._id, self._sinks, self._say, self._part = client, job_id, sinks, say, part
        self._contact = contact or Contact(say)
        self._exact = exact
        self.logs: dict[JobLogStream, dict[int, LogStream]] = {source: {} for source in sinks}
        self._changed = threading.Condition()
        self._record: AnyRecord = {}
        self._ended: dict[JobLogStream, int] = {}  # the last attempt whose log has been copied to its end
        self._error: Exception | None = None
        self._last_output = 0.0  # when output last came, in monotonic seconds
        self._writing: set[JobLogStream] = set()  # sources whose output is being written, which a slow reader may delay
        self._notices: set[str] = set()  # about missing output, each shown once
        self.warnings = WarningNotice(say)
        self._silent_attempt: int | None = None  # whose node does not respond
        self._notice = WaitNotice(say)
        self._first = 1  # the first attempt to copy, which is the latest one at the start

    def copy(self, patience: float | None = None) -> None:
        """Write the current output, stdout first. For a gang, write the available logs. An unavailable log is retried
        for `patience` seconds. Raises Failed, Unreachable or Closed."""
        self._contact = Contact(self._say, BRIEF_SECONDS if patience is None else patience)
        missing: CliError | None = None
        logs = {source: self._new_log(source, self._part.attempt, follow=False) for source in self._sinks}
        prefetches = {source: Background(logs[source].prefetch) for source in list(logs)[1:MOST_LOGS_AT_ONCE]}
        for source, log in logs.items():
            if source in prefetches:
                prefetches[source].result()
            try:
                self._copy_log(source, log, follow=False)
                self._write(source, b"")
            except CliError as error:
                if source.rank is None:
                    raise
                error.sentence = f"{source}: {error.sentence}"
                missing = missing or error
        if missing is not None:
            raise missing

    def follow(
        self,
        *,
        strict: bool,
        until: float | None = None,
        record: AnyRecord | None = None,
        notice: WaitNotice | None = None,
    ) -> AnyRecord:
        """Write output until the job or the selected attempt finishes, or until `until` (monotonic seconds), and return
        the job's record. Unless `strict`, missing output is only reported. Pass `record` if it was just fetched.
        `notice` reports the job's state. Raises Failed, Unreachable or Closed."""
        self._client.streams_output = True
        self._record = record or job_record(self._client, self._id, self._contact, until)
        if "counts" in self._record:
            raise CommandFailed(f"{self._id} is an array", f"follow a run: p2pctl logs -f {self._id}.INDEX")
        self._first = max(int(self._record["attempt"]), 1)
        if not strict and not self._record.get("folder", True):
            self._sinks = {}  # the job was submitted without logs
        threads = [
            threading.Thread(target=self._stream, args=(source,), daemon=True, name=str(source))
            for source in self._sinks
        ]
        self._notice = notice or WaitNotice(self._say)
        for thread in threads:
            thread.start()
        self._watch(threads, self._notice, strict=strict, until=until)
        if is_past(until) and not outcome.is_over(self._record):
            return self._record
        # A cancelled job keeps running during its grace period, and may print nothing while it saves.
        grace = self._record.get("grace_seconds", 0) if strict and self._record["state"] == "cancelled" else 0
        # Exact output is worth waiting for a node's restart, or for the timeout of a connection to a lost node.
        self._finish_streams(threads, LAST_WORDS_SECONDS + grace + (SILENCE_SECONDS if self._exact else 0), until)
        if self._error is not None and (strict or not isinstance(self._error, CliError)):
            raise self._error
        if self._error is not None or any(thread.is_alive() for thread in threads):
            self._say(f"some of its output is unavailable: {self._error or 'its node does not respond'}")
        return self._record

    def missing(self, sources: Iterable[JobLogStream]) -> str:
        """What the output of these sources lacks, or "". They must be `exact`, or have a `tail`. An attempt that was
        lost with its node may lack its end if the user chose that attempt, or if another one followed."""
        has_tail = self._part.tail is not None
        for source in sources:
            logs = list(self.logs.get(source, {}).values())  # a thread may still wait for its node
            if not has_tail and (skipped := sum(log.skipped_bytes for log in logs)):
                return f"work.log_cap_mb has dropped {skipped:,} bytes of {source}; write long output to a file instead"
            for last in logs[-1:]:
                if not ((has_tail or self._part.attempt is not None) if last.cut_off else last.is_at_end):
                    return f"the end of {source} is unavailable"
        return ""

    def _finish_streams(self, threads: list[threading.Thread], seconds: float, until: float | None) -> None:
        """Wait for the remaining output of a finished job. Give up after `seconds` without new output, or sooner after
        `until`."""
        self._last_output = time.monotonic()
        for thread in threads:
            while thread.is_alive() and (self._writing or time.monotonic() - self._last_output < seconds):
                thread.join(AGAIN_SECONDS)
                if is_past(until):
                    seconds = min(seconds, OVERTIME_SECONDS)
                is_silent = not self._writing and time.monotonic() - self._last_output > LOOK_SECONDS
                if is_silent and thread.is_alive() and self._contact.await_cluster():
                    self._last_output = time.monotonic() + SILENCE_SECONDS  # the stream has to notice it too

    def _watch(self, threads: list[threading.Thread], notice: WaitNotice, *, strict: bool, until: float | None) -> None:
        """Poll the record until the job finishes, or until `until`."""
        began, soon = time.monotonic(), FIRST_LOOK_SECONDS
        risks = RiskNotice(self._say)
        while not outcome.is_over(self._record):
            notice.update(self._record)
            if self._record["attempt"] != self._silent_attempt:
                risks.update(self._record)
            self.warnings.update(self._record)
            with self._changed:
                number = self._record["attempt"]
                all_ended = all(self._ended.get(source, -1) >= number for source in self._sinks)
                is_starting = self._record["state"] != "running" and time.monotonic() - began < SLOW_AFTER_SECONDS
                quick = is_starting or (all_ended and number)
                pause = QUICK_LOOK_SECONDS if quick else LOOK_SECONDS
                if self._sinks and all_ended and number:
                    pause = min(pause, soon)
                    soon = 2 * pause
                holds = self._record["state"] == "running" and _may_hold(self._client, self._contact, until)
                if not holds:
                    self._changed.wait(pause if until is None else min(pause, max(until - time.monotonic(), 0.0)))
            if isinstance(self._error, Closed) or (strict and self._error is not None):
                return
            if self._part.attempt is not None and not any(thread.is_alive() for thread in threads):
                return
            read = _held_record if holds else job_record
            record = read(self._client, self._id, self._contact, until)
            notice.attempts.update(record)
            with self._changed:
                self._record = record
                self._changed.notify_all()
            if is_past(until):
                break
        with self._changed:
            self._changed.notify_all()

    def _stream(self, source: JobLogStream) -> None:
        """Copy one stream of each attempt in turn. Runs in its own thread."""
        ended = (self._part.attempt or self._first) - 1
        try:
            while True:
                with self._changed:  # a job that has not started has no output to wait for
                    self._changed.wait_for(lambda ended=ended: self._is_known(ended))  # type: ignore[misc]
                    if int(self._record["attempt"]) <= ended or isinstance(self._error, Closed):
                        return
                ended = self._copy_log(source, self._new_log(source, ended + 1, follow=True), follow=True)
                self._write(source, b"")
                with self._changed:
                    self._ended[source] = ended
                    self._changed.notify_all()
                if self._part.attempt is not None:
                    return
        except Exception as error:
            with self._changed:
                if not isinstance(error, Unwanted):
                    self._error = self._error or error
                self._ended[source] = 1 << 60
                self._changed.notify_all()

    def _is_known(self, ended: int) -> bool:
        """Whether the next attempt exists, or it is certain that there will be none."""
        return outcome.is_over(self._record) or int(self._record["attempt"]) > ended or self._error is not None

    def _new_log(self, source: JobLogStream, attempt: int | None, *, follow: bool) -> LogStream:
        part = self._part
        # An offset into one attempt's log is meaningless in the next one's.
        offset = None if follow and (attempt or 0) > self._first and part.attempt is None else part.offset
        if source in self._exact:
            offset = offset or 0  # a node inserts no notices for a client that names an offset
        log = self.logs[source][attempt or 0] = LogStream(
            self._client.connection, self._id, self._warn_once, stream=source.stream, follow=1 if follow else None,
            attempt=attempt or None, offset=offset, limit=part.limit, tail=part.tail if offset is None else None,
            node=part.node, rank=part.rank if source.rank is None else source.rank, skip_unstarted=follow,
        )  # fmt: skip
        return log

    def _copy_log(self, source: JobLogStream, log: LogStream, *, follow: bool) -> int:
        """Copies the log of one attempt, however often the connection breaks. Returns the attempt's number."""
        attempt = log.attempt
        silence_notice = ""

        def on_failure(error: CoordinationError) -> None:
            nonlocal silence_notice
            if isinstance(error, NodeUnreachable) and not log.started and not follow:
                raise error
            if follow and concerns_another_node(error):
                self._silent_attempt = attempt
                silence_notice = _silent_node(self._record, attempt, source.rank)
                self._warn_once(silence_notice)
                time.sleep(AGAIN_SECONDS)
            else:
                self._contact.failed(cli_error(error, "/jobs"))

        try:
            for chunk in filter(None, log.read(on_failure)):
                self._contact.answered()
                self._silent_attempt = None
                if not log.cut_off:  # the node itself has responded, so its next silence is news
                    self._notices.discard(silence_notice)
                if (record := self._record).get("attempt") == attempt:
                    self._notice.before_output(record)
                self._write(source, chunk)
                self._contact.answered()  # the time that a slow reader took is not the node's
        except CoordinationError as error:
            if not (isinstance(error, Refused) and error.status == NOT_FOUND and follow and log.attempt):
                raise self._explained(error) from None
            self._warn_once(error.detail)
        return log.attempt

    def _explained(self, error: CoordinationError) -> CliError:
        explained = cli_error(error, "/jobs")
        if isinstance(error, Refused) and error.status == NOT_FOUND and not error.detail.startswith("there is no job"):
            explained.hint = f"for the job's result and history, see p2pctl job {self._id}"
        return explained

    def _warn_once(self, notice: str) -> None:
        with self._changed:
            is_new = notice not in self._notices
            self._notices.add(notice)
        if is_new:
            self._say(notice)

    def _write(self, source: JobLogStream, chunk: bytes) -> None:
        self._writing.add(source)
        try:
            self._sinks[source](chunk)
        finally:
            self._last_output = time.monotonic()
            self._writing.discard(source)


def _silent_node(record: AnyRecord, attempt: int | None, rank: int | None) -> str:
    """The same text for all streams of a node, so that it is printed once."""
    rows = (row for row in record.get("history", ()) if row["attempt"] == attempt and row["worker"])
    node = f"the node of rank {rank}" if rank is not None else next((row["worker"] for row in rows), "its node")
    return f"{node} does not respond; attempt {attempt} may be lost"
