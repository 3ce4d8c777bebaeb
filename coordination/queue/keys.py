"""Internal idempotency keys: generated ones, and those that record rejected requests.

They are reused within minutes if at all, so they expire after an hour. A caller's own keys are kept for a day.
"""

from __future__ import annotations

import secrets

PREFIX = "p2p-"
GLOB = PREFIX + "[0-9a-f]" * 24
REFUSED = "\x01"  # prefixes a rejected request's name, and twice its key; never in a caller's key
AGE_MS = 3_600_000


def new_key() -> str:
    return PREFIX + secrets.token_hex(12)
