"""The standard output of ``run`` when it is a file or a pipe, and therefore data.

It gets the job's bytes and nothing else. Offsets show whether those were all of them. The program's output is never
searched, because it may contain anything.
"""

from __future__ import annotations

import os
import stat
import sys
import threading
from collections import defaultdict
from collections.abc import Collection, Mapping

from coordination.causes import NEEDS_LOG_FILES, ended_before_start, key_of
from coordination.errors import CoordinationError
from coordination.http.logs import LogStream
from coordination.jobs.received import AnyRecord
from p2p.cli.client import CliClient
from p2p.cli.follow import BRIEF_SECONDS, Contact, JobLogStream, Say, Sink, Unwanted, job_record
from p2p.cli.job_numbers import short_id
from p2p.cli.output import terminal
from p2p.cli.run.replayed_output import WithoutReplay
from p2p.cli.sinks import WholeLines
from p2p.system.errors import CliError
from p2p.system.portable import is_broken_pipe

COMPARED_BYTES = 1 << 16  # of the start of a log, to notice that the program has overwritten it
Logs = Mapping[JobLogStream, Mapping[int, LogStream]]
_OVERWRITTEN = "the program overwrote it, as `> /dev/stdout` does (`>> /dev/stdout` appends)"


def is_piped() -> bool:
    """Whether standard output is a pipe, or a socket, which some shells and CI agents use in its place."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError:
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


class RedirectedOutput:
    """Provides the `sinks` for the stdout among `sources`. The lines of a gang's members are interleaved."""

    def __init__(
        self, client: CliClient, record: AnyRecord, sources: Collection[JobLogStream], say: Say, p2pctl: str
    ) -> None:
        self._client, self._say, self._p2pctl, self._job = client, say, p2pctl, short_id(record)
        self._lock = threading.Lock()
        self._write_log = terminal.log_writer(sys.stdout.fileno())
        self._failure: OSError | None = None
        self._starts: dict[JobLogStream, bytes] = {}  # of the newest attempt that has written something
        self._id = record["id"]
        is_single_pipe = record.get("piped_logs") and record.get("nodes", 1) == 1
        self._replay = WithoutReplay(self._write, self._got_log_files) if is_single_pipe else None
        self.sinks = {source: self._sink(source) for source in sources if source.stream == "stdout"}
        sys.stdout.flush()

    def _sink(self, source: JobLogStream) -> Sink:
        write = (self._replay or self._write) if source.rank is None else WholeLines(self._write)
        start = b""

        def take(data: bytes) -> None:
            nonlocal start
            if not data:
                self._starts[source], start = start, b""
            elif len(start) < COMPARED_BYTES:
                start += data[: COMPARED_BYTES - len(start)]
            write(data)

        return take

    def _got_log_files(self) -> bool:
        try:
            record = job_record(self._client, self._id, Contact(lambda line: None, BRIEF_SECONDS))
        except CliError:
            return False
        return any(key_of(row["reason"]) == NEEDS_LOG_FILES for row in record.get("history", ()))

    def _write(self, data: bytes) -> None:
        with self._lock:
            if self._failure is None:
                try:
                    self._write_log(data)
                    return
                except OSError as error:
                    self._failure = error
                why = "was closed by its reader" if is_broken_pipe(self._failure) else "cannot be written"
                self._say(f"standard output {why}; the job continues (to cancel it: {self._p2pctl} cancel {self._job})")
        raise Unwanted

    def review(self, record: AnyRecord, logs: Logs) -> tuple[list[str], list[str]]:
        """Returns the warnings and the errors about the output of a finished job."""
        if self._failure is not None:
            return [], [] if is_broken_pipe(self._failure) else [
                _incomplete(self._failure.strerror or "a write failed")
            ]
        if not record.get("folder", True):
            return ["warning: standard output is empty, because a job without a folder has no logs (--no-folder)"], []
        if not record.get("started_at") and record["attempt"] <= 1:
            return [], []
        logs = {source: dict(logs[source]) for source in self.sinks}  # a thread may still wait for its node
        warnings = self._about_ranks(logs) + self._about_retries(record, logs)
        return warnings, [_incomplete(why) for why in self._faults(record, logs)]

    def _about_ranks(self, logs: Logs) -> list[str]:
        """A terminal shows each line with its rank, which a script may therefore expect."""
        for source, by_attempt in logs.items():
            if source.rank is not None and any(log.read_bytes for log in by_attempt.values()):
                command = f"{self._p2pctl} logs {self._job} --rank {source.rank}"
                return [f"redirected output has no rank prefixes; to print the output of one rank: {command}"]
        return []

    def _faults(self, record: AnyRecord, logs: Logs) -> list[str]:
        faults = []
        every_log = [log for by_attempt in logs.values() for log in by_attempt.values()]
        if skipped := sum(log.skipped_bytes for log in every_log):
            faults.append(
                f"{skipped:,} bytes were dropped by the limit on logs (work.log_cap_mb) before they were read; "
                "let the program write to a file, which is brought back whole"
            )
        if any(log.was_truncated for log in every_log):
            faults.append(_OVERWRITTEN)
        if 1 < len(self.sinks) < record.get("nodes", 1):
            faults.append(f"it has only the first {len(self.sinks)} ranks of the gang")
        for source, by_attempt in logs.items():
            last = by_attempt.get(record["attempt"])
            if last is None or not _is_whole(last):
                return [*faults, f"the end of the job's log is unavailable; {self._how_to_retry()}"]
            if not faults and (difference := self._compare(record, source, last)):
                return [difference]
        return faults

    def _compare(self, record: AnyRecord, source: JobLogStream, copied: LogStream) -> str:
        """How the finished log differs from what was copied. A log that cannot be read again is assumed to be equal."""
        final = LogStream(
            self._client.connection, record["id"], lambda notice: None, stream=source.stream, rank=source.rank,
            attempt=record["attempt"], offset=0, limit=COMPARED_BYTES,
        )  # fmt: skip
        try:
            start = b"".join(final.read(_give_up))
        except (CoordinationError, TimeoutError):
            return ""
        if final.cut_off:
            return ""
        if final.size_bytes < copied.read_bytes:
            return _OVERWRITTEN
        if not final.skipped_bytes and not start.startswith(self._starts.get(source, b"")):
            return _OVERWRITTEN
        if final.size_bytes > copied.read_bytes:
            return f"its last {final.size_bytes - copied.read_bytes:,} bytes were not read; {self._how_to_retry()}"
        return ""

    def _how_to_retry(self) -> str:
        return f"to try again: {self._p2pctl} run --attach {self._job}"

    def _about_retries(self, record: AnyRecord, logs: Logs) -> list[str]:
        """These are not errors, because a training that resumes is expected to continue its log."""
        last, earlier = record["attempt"], defaultdict[int, list[LogStream]](list)
        for by_attempt in logs.values():
            for attempt in by_attempt.keys() - {last}:
                earlier[attempt].append(by_attempt[attempt])
        lines, first = [], min(earlier, default=last)
        if unread := [attempt for attempt in range(1, first) if not ended_before_start(record, attempt)]:
            lines.append(
                f"warning: standard output starts with attempt {first}, and lacks what earlier attempts printed; "
                f"to print one of those: {self._logs_command(record, unread[-1])}"
            )
        started = [attempt for attempt in sorted(earlier) if not ended_before_start(record, attempt)]
        cut = [attempt for attempt in started if not all(map(_is_whole, earlier[attempt]))]
        faults = [f"may lack the end of what {_attempts(cut)} printed"] if cut else []
        printed = sorted(attempt for attempt, found in earlier.items() if any(log.read_bytes for log in found))
        if self._replay is not None and self._replay.has_dropped:
            del printed[:1]  # a later attempt has printed the same
        if printed:
            faults.append(
                f"has the output of {_attempts([*printed, last])}, so lines may be repeated; "
                f"to print only the last attempt's: {self._logs_command(record, last)}"
            )
        return [*lines, f"warning: standard output {', and '.join(faults)}"] if faults else lines

    def _logs_command(self, record: AnyRecord, attempt: int) -> str:
        member = " --rank 0" if record.get("nodes", 1) > 1 else ""
        return f"{self._p2pctl} logs {self._job} --attempt {attempt}{member} --stream stdout --offset 0"


def _is_whole(log: LogStream) -> bool:
    return log.is_at_end and not log.cut_off


def _give_up(error: CoordinationError) -> None:
    raise error


def _incomplete(why: str) -> str:
    return f"error: standard output is incomplete: {why}"


def _attempts(numbers: list[int]) -> str:
    *others, last = numbers
    return f"attempts {', '.join(map(str, others))} and {last}" if others else f"attempt {last}"
