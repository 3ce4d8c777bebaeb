"""The stored fields of a job as types, derived from the declarations in `JobSpec`.

Type checkers read ``stored.pyi`` instead, which ``python -m p2p.reference`` generates. `SentFields` has an attribute
with its default for each field that a worker receives. `StoredFields` has the keys of a job's record.
"""

from typing_extensions import TypedDict

from coordination.jobs.fields import SENT, STORED_DEFAULTS, stored_type

# These are stored in another form than they are submitted in, so the subclasses declare them.
CONVERTED = ("command", "inputs", "from", "slurm")
TYPES = {
    key: stored_type(key) | None if default is None else stored_type(key)
    for key, default in STORED_DEFAULTS.items()
    if key not in CONVERTED
}

SentFields = type("SentFields", (), {key: STORED_DEFAULTS[key] for key in SENT if key in TYPES})
StoredFields = TypedDict("StoredFields", TYPES)
