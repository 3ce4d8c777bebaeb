"""The log of the states that one run of a program causes.

An operation is logged before it happens, as a line with a list of successive changes. In a change, None deletes a path.
A line with a mapping follows the operation, and has the times that its paths then had.
"""

from __future__ import annotations

import json
import os
from contextlib import contextmanager
from typing import NamedTuple

from tests.unit.p2p.worker.snapshots.real_programs.states import present
from tests.unit.p2p.worker.snapshots.real_programs.times import disorder


class Log:
    """Writes a `History`. Threads and processes take turns by passing a byte through a pipe. Unlike a lock, that byte
    is lost when its holder is killed, so no operation follows one that was only logged."""

    def __init__(self, path):
        self._handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._take, self._give = os.pipe()
        os.write(self._give, b".")

    @contextmanager
    def turn(self):
        os.read(self._take, 1)
        yield
        os.write(self._give, b".")

    def write(self, line):
        os.write(self._handle, json.dumps(line).encode() + b"\n")


class _Operation(NamedTuple):
    changes: list
    times: dict

    @property
    def touched(self):
        """The paths whose times it may change, each with None."""
        names = self.changes[-1].keys()
        return dict.fromkeys([*names, *(name.rpartition("/")[0] for name in names)])


class History:
    """Reads what one run has logged. Operation 0 is the state that the run found."""

    def __init__(self, path):
        self._path = path
        self._offset = 0
        self._operations = []

    def completed(self):
        """The number of the last operation that has certainly happened, because a later one is logged."""
        if self._path.exists():
            with self._path.open("rb") as file:
                file.seek(self._offset)
                *lines, unfinished = file.read().split(b"\n")
                self._offset = file.tell() - len(unfinished)
            for line in map(json.loads, lines):
                if isinstance(line, list):
                    self._operations.append(_Operation(line, {}))
                else:
                    self._operations[-1].times.update(line)
        return len(self._operations) - 2

    def _states(self):
        self.completed()
        state = {}
        for number, operation in enumerate(self._operations):
            for change in operation.changes:
                state = present(state | change)
                yield number, state

    def first_state(self):
        return next(self._states())[1]

    def has_had(self, part):
        """Whether these paths had these fingerprints at the same time."""
        return any(part.items() <= state.items() for _, state in self._states())

    def fingerprints_of(self, name):
        return {state[name] for _, state in self._states() if name in state}

    def number_of(self, state, times=None):
        """The last operation that led to this state. Fails if the folder never had it, or never with this order of
        `times`."""
        numbers = [number for number, logged in self._states() if logged == state]
        assert numbers, f"the folder never had this state:\n{self._explain(state)}"
        problems = (disorder(self._times_during(number), times or {}) for number in reversed(numbers))
        assert not all(problems), f"operation {numbers[-1]}: {disorder(self._times_during(numbers[-1]), times)}"
        return numbers[-1]

    def _times_during(self, number):
        """The times that are certain while the folder has a state of this operation. The next operation may have
        changed a time before it has changed anything else."""
        times = {}
        for operation in self._operations[: number + 1]:
            times |= operation.touched | operation.times
        if len(self._operations[number].changes) > 1:
            times |= self._operations[number].touched
        for following in self._operations[number + 1 : number + 2]:
            times |= following.touched
        return present(times)

    def _explain(self, state):
        number, nearest = min(self._states(), key=lambda entry: len(entry[1].items() ^ state.items()))
        lines = [f"the nearest is that of operation {number} in {self._path}"]
        for name in sorted({name for name, _ in nearest.items() ^ state.items()}):
            matches = [other for other, logged in self._states() if logged.get(name) == state.get(name)]
            closest = min(matches, key=lambda other: abs(other - number), default=None)
            lines.append(f"{name} is {state.get(name)} (as in operation {closest}) instead of {nearest.get(name)}")
        return "\n".join(lines)
