"""The form of a job's full id. The command line and the reader of job files both distinguish ids from names."""

from __future__ import annotations

import re

_WHOLE = re.compile(r"[0-9a-hjkmnp-tv-z]{21}(\.[0-9]+)?")  # see `coordination.jobs.ids.new_ids`


def is_whole(text: str) -> bool:
    """Whether the text has the form of a full id. The job need not exist."""
    return _WHOLE.fullmatch(text) is not None
