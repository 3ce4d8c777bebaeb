"""The stored fields of a job as types, derived from the declarations in `JobSpec`.

Type checkers read ``stored.pyi`` instead, which ``python -m p2p.reference`` generates. The types that are built on
these are in `records` and `coordination.queue.specs`.
"""

from typing import Annotated, Any, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.fields import ALWAYS_SENT, DECLARED, IN_ARRAY, SENT, STORED, STORED_DEFAULTS, stored_type
from coordination.responses import says

# These are stored in another form than they are submitted in, so the subclasses declare them.
CONVERTED = ("command", "inputs", "from", "slurm")
TYPES = {
    key: stored_type(key) | None if default is None else stored_type(key)
    for key, default in STORED_DEFAULTS.items()
    if key not in CONVERTED
}


def _shown(key: str, about: str, *, is_optional: bool = False) -> Any:
    """The annotation of a field in a response. `about` is the keyword of `job_field` that has its description."""
    plain = stored_type(key) if is_optional else TYPES[key]
    text = getattr(DECLARED[STORED[key]], about)
    described = Annotated[plain, says(text)] if text else plain
    return NotRequired[described] if is_optional else described


_SHOWN = [key for key in TYPES if key != "params"]  # the API describes the values of `params` as any JSON

# What a worker receives, as attributes with their defaults.
SentFields = type("SentFields", (), {key: STORED_DEFAULTS[key] for key in SENT if key in TYPES})
SpecFields = TypedDict("SpecFields", {key: stored_type(key) for key in TYPES}, total=False)
RecordFields = TypedDict("RecordFields", {key: _shown(key, "about_job") for key in _SHOWN})
ArrayFields = TypedDict("ArrayFields", {key: _shown(key, "about_array") for key in _SHOWN if key in IN_ARRAY})
ClaimedFields = TypedDict(
    "ClaimedFields",
    {key: _shown(key, "about_claim", is_optional=key not in ALWAYS_SENT) for key in _SHOWN if key in SENT},
)
