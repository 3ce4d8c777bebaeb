"""The source for the job field ``metrics``: numbers that regular expressions find in stdout and stderr.

The patterns run in another process (`matching`). Each has an allowance of CPU time that grows with the output, and one
that exceeds it is dropped with a warning. Not every match is a report: `ranks` removes the copies that other ranks
print, and `bars` the frames of progress bars. `printed_steps` finds the step of each report.
"""

from __future__ import annotations

import json
import math
import os
import select
import subprocess
import sys
import threading
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from coordination.reads.experiments.curves import ReportedSample, step_name
from p2p.features.experiments.metrics import matching
from p2p.features.experiments.metrics.bars import Bars
from p2p.features.experiments.metrics.endings import Endings
from p2p.features.experiments.metrics.printed_lines import Printed, PrintedLine, lines_of
from p2p.features.experiments.metrics.printed_steps import OTHER, PrintedSteps
from p2p.features.experiments.metrics.ranks import RankDuplicates, Ranks, count_ranks
from p2p.features.experiments.metrics.source import UnreadableSource
from p2p.runner.stream import CapturedStream
from p2p.system.job_user import as_node

BLOCK_BYTES = 32 << 10  # of output; a longer line is searched in pieces
ALLOWANCE_SECONDS = 1.0  # of CPU time that a pattern can save up
SECONDS_PER_BYTE = 5e-6  # added to the allowance; an ordinary pattern needs a hundredth of this
RESPONSE_SECONDS = 60.0  # then the process is killed, in case its own timer has failed
CAPPED = "some output exceeded the log's size limit before the patterns were applied to it"


class Matcher:
    """The process that runs the patterns of all jobs of a node. It is started on demand, and exits with the node. May
    be used from any thread."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def search(self, pattern: str, seconds: float, lines: list[str], *, are_masked: bool) -> dict[str, Any]:
        """See `matching`. Raises Unreadable."""
        request = json.dumps([pattern, seconds, lines, are_masked]).encode() + b"\n"
        with self._lock, as_node():
            for _ in range(2):  # the process may have been killed since the last request
                try:
                    return dict(json.loads(self._exchange(request)))
                except OSError as error:
                    problem = error
                    self._stop()
        raise UnreadableSource(f"could not be searched ({problem})")

    def _exchange(self, request: bytes) -> bytes:
        if self._process is None:
            command = [sys.executable, "-I", "-S", matching.__file__]
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={}, start_new_session=True
            )
        stdin, stdout = self._process.stdin, self._process.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.write(request)
        stdin.flush()
        readable, response = select.poll(), bytearray()
        readable.register(stdout, select.POLLIN)
        while not response.endswith(b"\n"):
            if not readable.poll(RESPONSE_SECONDS * 1000) or not (chunk := os.read(stdout.fileno(), BLOCK_BYTES)):
                raise OSError("the process that matches patterns did not respond")
            response += chunk
        return bytes(response)

    def close(self) -> None:
        with self._lock:
            self._stop()

    def _stop(self) -> None:
        if self._process is not None:
            process, self._process = self._process, None
            with suppress(OSError), process:
                process.kill()


class StreamLineReader:
    """Reads one stream of a job in whole lines."""

    def __init__(self, folder: str, name: str) -> None:
        self.name, self._stream, self._offset = name, CapturedStream(f"{folder}/{name}"), 0
        self._heading: int | None = None
        self.lines = 0  # read so far
        self._is_cut = False  # the offset is inside a line whose beginning was dropped
        self.has_gap = False
        self.written_at = 0.0  # the latest time at which the last block can have been written

    def read(self, *, final: bool) -> list[PrintedLine] | None:
        """A block ends before a carriage return, which shows that the next line is redrawn."""
        at, data = self._stream.read(self._offset, BLOCK_BYTES)
        if data and at > self._offset:
            self._offset, self._is_cut, self.has_gap = at, True, True
        if data and len(data) < BLOCK_BYTES:  # a line may continue in the next file of a rotated log
            more_at, more = self._stream.read(at + len(data), BLOCK_BYTES - len(data))
            data += more if more_at == at + len(data) else b""
        end = max(data.rfind(b"\n") + 1, data.rfind(b"\r"), 0)
        if not end and (final or len(data) == BLOCK_BYTES):
            end = len(data)
        if not end:
            return None
        self._offset, data = at + end, data[:end]
        try:
            self.written_at = os.lstat(self._stream.path).st_mtime
        except OSError:
            self.written_at = time.time()
        if self._is_cut:
            self._is_cut, data = False, data[len(data.splitlines()[0]) :]
        lines = lines_of(data.decode(errors="replace"), self._heading)
        self._heading = lines[-1].heading if lines else self._heading
        self.lines += len(lines)
        return lines


class Patterns:
    """The patterns of one attempt. If one is named like a step, such as ``epoch``, its last value is the step of the
    others. Otherwise, and before the first step, samples have no step."""

    kind = "patterns"

    def __init__(
        self,
        folder: str,
        patterns: Mapping[str, str],
        matcher: Matcher,
        *,
        main_process: Callable[[], int | None] = lambda: None,
        are_masked: bool = True,
    ) -> None:
        """`main_process` returns a pid while the job's processes descend from it."""
        self._patterns, self._matcher, self._are_masked = dict(patterns), matcher, are_masked
        self.problems: dict[str, None] = {}
        self._outputs = [StreamLineReader(folder, name) for name in OTHER]
        self._allowance = dict.fromkeys(patterns, ALLOWANCE_SECONDS)  # of the patterns that are still in use
        self._step_name, self._steps = step_name(patterns), PrintedSteps()
        ranks = Ranks(folder, lambda: count_ranks(main_process()))
        self._copies = {name: RankDuplicates(name, ranks) for name in patterns}
        self._bars = {name: Bars(by_epoch=self._step_name in (None, "epoch")) for name in patterns}
        self._streams: defaultdict[str, set[str]] = defaultdict(set)  # in which each pattern has found a number
        self.endings: Endings = {output.name: {} for output in self._outputs}
        self._pattern_problems: dict[str, str] = {}
        self._missing: dict[str, str] = {}
        # The current block, and patterns that have not seen it.
        self._block, self._waiting = (list[PrintedLine](), list[str]())
        self._found: dict[str, list[Printed]] = {}  # in that block

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        """Each call applies one pattern to the current block, so that no call takes much longer than one allowance."""
        if not self._waiting:
            with as_node():  # the runner creates the logs, and the job's user may be unable to open them
                block = self._next_block(final)
            if block is None:
                return self._held_back(final) or None
            self._block, self._waiting, self._found = block, list(self._allowance), {}
        self._search(self._waiting.pop(0))
        return [] if self._waiting else self._samples(self._with_steps(self._reports(final)))

    def _next_block(self, final: bool) -> list[PrintedLine] | None:
        for _ in self._outputs if self._allowance else ():
            self._outputs.reverse()  # a stream that never pauses must not hide the other one
            if (block := self._outputs[-1].read(final=final)) is not None:
                return block
        return None

    def _search(self, name: str) -> None:
        output, texts = self._outputs[-1], [line.text for line in self._block]
        seconds = self._allowance[name] + (sum(map(len, texts)) + len(texts)) * SECONDS_PER_BYTE
        response = self._matcher.search(self._patterns[name], seconds, texts, are_masked=self._are_masked)
        self._allowance[name] = min(seconds - response.get("seconds", 0.0), ALLOWANCE_SECONDS)
        if "problem" in response or self._allowance[name] <= 0:
            self._pattern_problems[name] = f"{response.get('problem', matching.TOO_SLOW)}, and was dropped"
            self._missing[name] = "its pattern was dropped"
            del self._allowance[name]
        self._found[name] = [
            Printed(value, self._block[n], output.lines - len(self._block) + n, output.written_at, output.name)
            for n, text in response.get("found", ())
            if (value := self._value(name, text)) is not None
        ]
        if self._found[name]:
            self._streams[name].add(output.name)
        for _, text in response.get("found", ())[-1:]:
            value = self._value(name, text)
            if value is not None or output.name in self._streams.get(name, ()):
                self.endings[output.name][name] = math.nan if value is None else value

    def _value(self, name: str, text: str) -> float | None:
        if text == matching.MASK and self._are_masked:
            self._pattern_problems.setdefault(name, "skipped a number in which the value of a secret is masked")
            if name == self._step_name:
                return math.nan
            self._missing.setdefault(name, "a value was skipped, because a secret is masked in it")
            return None
        try:
            return float(text.strip(" \t'\"()[]{},;%").rstrip("."))
        except ValueError:
            self._pattern_problems.setdefault(name, f"captured {text!r}, which is not a number")
            return None

    def _reports(self, final: bool) -> list[tuple[str, Printed]]:
        """Those of the current block. The step pattern is taken first, so that it applies to its own line."""
        stream, by_step = self._outputs[-1].name, False
        starts, steps = [-1], [self._steps.current(stream)]
        if (name := self._step_name) is not None:
            for printed in self._copies[name].removed(self._found.pop(name, ()), by_step=False, final=final):
                self._steps.advance(stream, printed.value)
                starts.append(printed.order)
                steps.append(printed.value)
            by_step = self._copies[name].ranks == 1  # otherwise one rank may print its step before another's value
        reports: list[tuple[str, Printed]] = []
        for name, found in self._found.items():
            values = [printed._replace(step=steps[bisect_right(starts, printed.order) - 1]) for printed in found]
            for printed in self._copies[name].removed(values, by_step=by_step, final=final):
                reports += ((name, report) for report in self._bars[name].add(printed))
        return reports

    def _held_back(self, final: bool) -> list[ReportedSample]:
        reports = [(name, printed) for name, bars in self._bars.items() for printed in bars.flush(final=final)]
        return self._samples(self._with_steps(reports) + self._steps.flush(final=final))

    def _with_steps(self, reports: list[tuple[str, Printed]]) -> list[tuple[str, Printed]]:
        if self._step_name is None:
            return reports
        return [(name, placed) for name, printed in reports for placed in self._steps.add(name, printed)]

    def _samples(self, reports: Iterable[tuple[str, Printed]]) -> list[ReportedSample]:
        samples = []
        for name, printed in sorted(reports, key=lambda report: (report[1].stream, report[1].order)):
            if self._step_name is None or printed.step is None:
                samples.append(ReportedSample(printed.at, {name: printed.value}))
            elif math.isnan(printed.step):
                self._missing.setdefault(name, "a value was skipped, because its step is masked or not a number")
            else:
                samples.append(ReportedSample(printed.at, {self._step_name: printed.step, name: printed.value}))
        return samples

    @property
    def incomplete(self) -> dict[str, str]:
        """Why some values of a metric are missing, by its name."""
        gaps = {output.name for output in self._outputs if output.has_gap}
        capped = {name: CAPPED for name in self._patterns if gaps.intersection(self._streams.get(name, gaps))}
        return {name: why for name, why in (capped | self._missing).items() if name != self._step_name}

    def warnings(self, *, complete: bool) -> list[str]:
        """With `complete`, the program has run to its end, so every pattern should have matched."""
        unmatched = {
            name: "matched no line of stdout or stderr" for name in self._patterns if name not in self._streams
        }
        problems = (unmatched if complete else {}) | self._pattern_problems
        found = [f"the pattern of {name!r} {problem}" for name, problem in problems.items()]
        found += (
            f"the steps of {name!r} may be wrong, because it is printed to {stream} and {self._step_name!r} to "
            f"{OTHER[stream]} (run the program with 2>&1)"
            for name, stream in self._steps.uncertain(complete=complete)
        )
        found += (
            f"{copies.differing} ranks print different values of {name!r}, and each counts as a report (add a pattern "
            "named step or epoch)"
            for name, copies in self._copies.items()
            if copies.differing and self._step_name is None
        )
        return [*found, CAPPED] if any(output.has_gap for output in self._outputs) else found
