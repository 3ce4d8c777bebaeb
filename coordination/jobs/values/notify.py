"""The job field `notify`: a list of events, and optionally of e-mail addresses. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from config import email_address

BEGIN, END, FAIL = EVENTS = ("begin", "end", "fail")
WARNING = "warning"  # an attempt did not resume, or may be hung; every job with `notify` gets this event
MAX_ADDRESSES = 5


def normalize(words: list[str]) -> list[str]:
    """The events in their natural order, then the addresses, without duplicates. Raises ValueError."""
    emails = [email_address.checked(word) for word in dict.fromkeys(addresses(words))]
    events = [word.lower() for word in words if "@" not in word]
    for word in events:
        if word not in EVENTS:
            raise ValueError(f"{word[:40]!r} is not begin, end, fail or an e-mail address")
    if emails and not events:
        raise ValueError(f"needs an event besides the address, such as end,{emails[0]}")
    if len(emails) > MAX_ADDRESSES:
        raise ValueError(f"must have at most {MAX_ADDRESSES} addresses")
    return [*(event for event in EVENTS if event in events), *emails]


def addresses(words: Iterable[str]) -> list[str]:
    return [word for word in words if "@" in word]


def final_event(state: str, reason: str | None) -> str:
    """The event of a finished job or array. One that cannot run because a dependency did not complete counts as failed,
    so that `fail` on the last step covers a whole pipeline."""
    words = (reason or "").split()
    is_blocked = state == "cancelled" and words[:1] == ["dependency"] and words[2:] in (["failed"], ["cancelled"])
    return FAIL if state == "failed" or is_blocked else END


def is_wanted(event: str, words: Iterable[str]) -> bool:
    """`end` includes failures."""
    return event == WARNING or any(word == event or (word, event) == (END, FAIL) for word in words)
