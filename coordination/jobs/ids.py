"""Job ids: 9 characters of time, then 60 random bits, in base 32. Ids sort by age, which also keeps indexes compact."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable

RANDOM_DIGITS = 12
_ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"  # Crockford's base 32 omits i, l, o and u, which are easy to misread
_DIGIT_OF_BYTE = 8 * _ALPHABET.encode()
_WHOLE = re.compile(rf"[{_ALPHABET}]{{21}}(\.[0-9]+)?")


def new_ids(now_ms: int, many: int, draw: Callable[[int], bytes] = secrets.token_bytes) -> list[str]:
    """Generates `many` ids for jobs that are submitted at this time."""
    time = "".join([_ALPHABET[(now_ms >> shift) & 31] for shift in range(40, -1, -5)])
    digits = draw(RANDOM_DIGITS * many).translate(_DIGIT_OF_BYTE).decode()
    return [time + digits[at : at + RANDOM_DIGITS] for at in range(0, len(digits), RANDOM_DIGITS)]


def is_whole(text: str) -> bool:
    """Whether the text has the form of a full id, or of that of an array member. The job need not exist."""
    return _WHOLE.fullmatch(text) is not None


def id_time_ms(id: str) -> int | None:
    """The time at which `new_ids` generated this id. None for any other id, such as that of an array member."""
    if len(id) != 21 or not set(id) <= set(_ALPHABET):
        return None
    number = 0
    for digit in id[:9]:
        number = number << 5 | _ALPHABET.index(digit)
    return number
