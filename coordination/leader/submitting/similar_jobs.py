"""A fast path for sweeps: a job that differs from the previous one only in its command and name is copied from it.

That takes a seventh of the time of full validation. All other fields are compared as bytes, so a new field needs no
change here. Any job whose result might differ is left to `submission`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from config import fast_json
from coordination.jobs.features import of_command
from coordination.jobs.fields import DEFAULTS, PER_REQUEST
from coordination.jobs.job import JobSpec
from coordination.jobs.lane import runs_uv
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.jobs.values.kept_paths import is_call
from coordination.queue.commands import NewJob

MAX_CHARS = 64 << 10  # of a command; a longer one might exceed a limit
MAX_ARGUMENTS, MAX_NAME_CHARS = 1_000, 200
OWN = ("command", "name")  # the fields that may differ; a spec starts with them
_OWN_BLANKED = dict.fromkeys(OWN)
_ID = NewJob._fields.index("id")
_SPEC = NewJob._fields.index("spec")


class Pattern(NamedTuple):
    """A job to copy. `others` is its request without the command and name. `tail` follows those two in its spec."""

    job: NewJob
    others: bytes
    tail: bytes
    lasts: bool  # whether later requests may use it: it does not depend on the time, on nodes or on other jobs
    features: set[str]  # the features that its command needs, which are part of its lane
    runs_uv: bool  # part of its lane if it has a working directory
    is_call: bool  # decides what it keeps

    def with_own(self, body: dict[str, Any], new_id: Callable[[], str]) -> NewJob | None:
        """The job for this body, or None if other fields differ or the command or name needs full validation."""
        command, name = body.get("command"), body.get("name")
        if type(command) is not list or not 0 < len(command) <= MAX_ARGUMENTS or {*map(type, command)} != {str}:
            return None
        text = "".join(command)
        if not text.isascii() or "\0" in text or len(text) > MAX_CHARS:
            return None
        if "name" in body and not _is_plain_name(name):
            return None
        if _others(body) != self.others or of_command(command) != self.features or is_call(command) != self.is_call:
            return None
        if self.job.files and runs_uv(command) != self.runs_uv:
            return None
        own = {"command": command} if name is None else {"command": command, "name": name}
        spec = fast_json.dumps(own)[:-1] + self.tail
        fields = list(self.job)  # `_replace` is twice as slow
        fields[_ID] = new_id()
        fields[_SPEC] = spec
        return NewJob._make(fields)


def pattern_of(body: Any, spec: JobSpec, job: NewJob) -> Pattern | None:
    """Returns None if the rest of the job depends on its command or on its position in the batch."""
    if type(body) is not dict or spec.command is None or spec.params or spec.inputs or spec.is_array or spec.component:
        return None
    if spec.follow:
        return None
    if spec.cache or spec.publish is not None or spec.sources or spec.service or spec.resume_with or spec.rerun_of:
        return None
    others = _others(body)
    if others is None or len(job.spec) > MAX_JOB_BYTES // 2:
        return None
    own = {"command": spec.command} if spec.name is None else {"command": spec.command, "name": spec.name}
    head = fast_json.dumps(own)[:-1]
    pinned = spec.requires is not None and (spec.requires.node is not None or bool(spec.requires.not_nodes))
    lasts = not pinned and all(getattr(spec, name) == DEFAULTS[name] for name in PER_REQUEST)
    if not job.spec.startswith(head):
        return None
    command = spec.command
    return Pattern(job, others, job.spec[len(head) :], lasts, of_command(command), runs_uv(command), is_call(command))


def _others(body: dict[str, Any]) -> bytes | None:
    """Unlike ``==``, comparing these bytes distinguishes 1 from 1.0 and from true."""
    try:
        return fast_json.fingerprint(body | _OWN_BLANKED)
    except fast_json.ERRORS:
        return None


def _is_plain_name(name: Any) -> bool:
    if type(name) is not str or "{" in name:  # a default of its kind may fill it
        return False
    return name.isascii() and name.isprintable() and 0 < len(name) <= MAX_NAME_CHARS
