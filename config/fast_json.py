"""JSON for hot paths, by the library inside pydantic. Each function raises one of `ERRORS` for a value that it cannot
handle."""

from __future__ import annotations

import marshal
from typing import Any

import pydantic_core

ERRORS = (TypeError, ValueError)

loads = pydantic_core.from_json
dumps = pydantic_core.to_json


def fingerprint(value: Any) -> bytes:
    """Only for comparing. Rejects `json_text.LiteralFloat`, whose notation would be lost."""
    return marshal.dumps(value, 2)  # later formats depend on reference counts
