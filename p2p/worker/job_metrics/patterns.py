"""The source for the job field ``metrics``: numbers that regular expressions find in stdout and stderr.

The patterns run in another process (`matching`). Each has an allowance of CPU time that grows with the output, and one
that exceeds it is dropped with a warning.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from coordination.reads.curves import Sample, step_name
from p2p.job_user import as_node
from p2p.runner.stream import Stream
from p2p.worker.job_metrics import matching
from p2p.worker.job_metrics.source import Unreadable

BLOCK_BYTES = 32 << 10  # of output; a longer line is searched in pieces
ALLOWANCE_SECONDS = 1.0  # of CPU time that a pattern can save up
SECONDS_PER_BYTE = 5e-6  # added to the allowance; an ordinary pattern needs a hundredth of this
RESPONSE_SECONDS = 60.0  # then the process is killed, in case its own timer has failed

_Match = tuple[str, bool, str]  # the metric, whether its line is redrawn, and the captured text


class Matcher:
    """The process that runs the patterns of all jobs of a node. It is started on demand, and exits with the node. May
    be used from any thread."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def search(self, pattern: str, seconds: float, text: str) -> dict[str, Any]:
        """See `matching`. Raises Unreadable."""
        request = json.dumps([pattern, seconds, text]).encode() + b"\n"
        with self._lock, as_node():
            for _ in range(2):  # the process may have been killed since the last request
                try:
                    return dict(json.loads(self._exchange(request)))
                except OSError as error:
                    problem = error
                    self._stop()
        raise Unreadable(f"could not be searched ({problem})")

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


class Output:
    """Reads one stream of a job in whole lines."""

    def __init__(self, path: str) -> None:
        self._stream, self._offset = Stream(path), 0
        self._is_cut = False  # the offset is inside a line whose beginning was dropped
        self.has_gap = False
        self.written_at = 0.0  # the latest time at which the last block can have been written

    def read(self, *, final: bool) -> bytes | None:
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
        return data


class Patterns:
    """The patterns of one attempt. If one is named like a step, such as ``epoch``, its last value is the step of the
    others. Otherwise, and before the first step, samples have no step."""

    kind = "patterns"

    def __init__(self, folder: str, patterns: Mapping[str, str], matcher: Matcher) -> None:
        self._patterns, self._matcher = dict(patterns), matcher
        self._outputs = [Output(f"{folder}/{name}") for name in ("stdout", "stderr")]
        self._allowance = dict.fromkeys(patterns, ALLOWANCE_SECONDS)  # of the patterns that are still in use
        self.problems: dict[str, None] = {}
        self.incomplete: dict[str, str] = {}  # why some values of a metric are missing, by its name
        self._step_name = step_name(patterns)
        self._step: float | None = None
        self._matches: Counter[str] = Counter()
        self._last: dict[str, tuple[float | None, str]] = {}  # the step and the text of each pattern's last match
        self._problems: dict[str, str] = {}
        self._block, self._waiting = b"", list[str]()  # the current block, and the patterns that have not seen it
        self._found: defaultdict[int, list[_Match]] = defaultdict(list)  # in that block, by line

    def read(self, *, final: bool) -> list[Sample] | None:
        """Each call applies one pattern to the current block, so that no call takes much longer than one allowance."""
        if not self._waiting:
            with as_node():  # the runner creates the logs, and the job's user may be unable to open them
                block = self._next_block(final)
            if block is None:
                return None
            self._block, self._waiting = block, list(self._allowance)
        self._search(self._waiting.pop(0))
        if self._waiting:
            return []
        lines, self._found = self._found, defaultdict(list)
        return self._samples([lines[line] for line in sorted(lines)])

    def _next_block(self, final: bool) -> bytes | None:
        for _ in self._outputs if self._allowance else ():
            self._outputs.reverse()  # a stream that never pauses must not hide the other one
            if (block := self._outputs[-1].read(final=final)) is not None:
                return block
        return None

    def _search(self, name: str) -> None:
        seconds = self._allowance[name] + len(self._block) * SECONDS_PER_BYTE
        response = self._matcher.search(self._patterns[name], seconds, self._block.decode(errors="replace"))
        self._allowance[name] = min(seconds - response.get("seconds", 0.0), ALLOWANCE_SECONDS)
        if "problem" in response or self._allowance[name] <= 0:
            self._problems[name] = f"{response.get('problem', matching.TOO_SLOW)}, and was dropped"
            del self._allowance[name]
            self.incomplete[name] = "its pattern was dropped"
        for line, is_redrawn, text in response.get("found", ()):
            self._found[line].append((name, is_redrawn, text))

    def _samples(self, lines: list[list[_Match]]) -> list[Sample]:
        samples, now = [], self._outputs[-1].written_at
        for matches in lines:
            for name, is_redrawn, text in sorted(matches, key=lambda match: match[0] != self._step_name):
                if (value := self._value(name, text)) is None:
                    continue
                if is_redrawn and self._last.get(name) == (self._step, text):
                    continue
                self._last[name] = (self._step, text)
                self._matches[name] += 1
                if name == self._step_name:
                    self._step = value
                elif self._step_name is None or self._step is None:
                    samples.append(Sample(now, {name: value}))
                else:
                    samples.append(Sample(now, {self._step_name: self._step, name: value}))
        return samples

    def _value(self, name: str, text: str) -> float | None:
        try:
            return float(text.strip(" \t'\"()[]{},;%").rstrip("."))
        except ValueError:
            self._problems.setdefault(name, f"captured {text!r}, which is not a number")
            return None

    def warnings(self, *, complete: bool) -> list[str]:
        """With `complete`, the program has run to its end, so every pattern should have matched."""
        unmatched = {name: "matched no line of stdout or stderr" for name in self._patterns if not self._matches[name]}
        problems = (unmatched if complete else {}) | self._problems
        found = [f"the pattern of {name!r} {problem}" for name, problem in problems.items()]
        if any(output.has_gap for output in self._outputs):
            found.append("some output exceeded the log's size limit before the patterns were applied to it")
        return found
