"""Jobs that differ from the one before in their command and name only, as those of a sweep do. Such a job is
made from that one, at a seventh of the price of a new one.

Decides nothing: what is not certain to come out the same is left to `submission`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import orjson

from coordination.jobs.features import of_command
from coordination.jobs.job import MAX_JOB_BYTES, JobSpec
from coordination.queue.commands import NewJob

MAX_CHARS = 64 << 10  # of a command; a longer one may be too long
MAX_ARGUMENTS, MAX_NAME_CHARS = 1_000, 200
_OWN_BLANKED = {"command": None, "name": None}
_SPEC = NewJob._fields.index("spec")


class Pattern(NamedTuple):
    """A job, what its author wrote but for the command and the name, and what follows these two in its spec."""

    job: NewJob
    others: bytes
    tail: bytes
    lasts: bool  # beyond its request: it does not depend on the time, on the nodes that there are, or on other jobs
    features: set[str]  # that its command needs; they are part of its lane

    def with_own(self, body: dict[str, Any], new_id: Callable[[], str]) -> NewJob | None:
        """The job of this body; None if it differs in more, or if its command or name must be looked at closely."""
        command, name = body.get("command"), body.get("name")
        if type(command) is not list or not 0 < len(command) <= MAX_ARGUMENTS or {*map(type, command)} != {str}:
            return None
        text = "".join(command)
        if not text.isascii() or "\0" in text or len(text) > MAX_CHARS:
            return None
        if "name" in body and not _is_plain_name(name):
            return None
        if _others(body) != self.others or of_command(command) != self.features:
            return None
        own = {"command": command} if name is None else {"command": command, "name": name}
        spec = orjson.dumps(own)[:-1] + self.tail
        return NewJob._make((new_id(), *self.job[1:_SPEC], spec, *self.job[_SPEC + 1 :]))  # `_replace` is twice as slow


def pattern_of(body: Any, spec: JobSpec, job: NewJob) -> Pattern | None:
    """None if the rest of the job depends on its command, or on its place in the batch."""
    if type(body) is not dict or spec.command is None or spec.params or spec.inputs or spec.array is not None:
        return None
    others = _others(body)
    if others is None or len(job.spec) > MAX_JOB_BYTES // 2:
        return None
    own = {"command": spec.command} if spec.name is None else {"command": spec.command, "name": spec.name}
    head = orjson.dumps(own)[:-1]
    lasts = spec.not_before is None and not spec.depends_on and (spec.requires is None or spec.requires.node is None)
    if not job.spec.startswith(head):
        return None
    return Pattern(job, others, job.spec[len(head) :], lasts, of_command(spec.command))


def _others(body: dict[str, Any]) -> bytes | None:
    """Other than ``==``, this tells 1 from 1.0 and from true."""
    try:
        return orjson.dumps(body | _OWN_BLANKED)
    except TypeError:
        return None


def _is_plain_name(name: Any) -> bool:
    return type(name) is str and name.isascii() and name.isprintable() and 0 < len(name) <= MAX_NAME_CHARS
