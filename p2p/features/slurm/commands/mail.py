"""Converts ``--mail-type`` and ``--mail-user`` to the job field `notify`.

Scripts often have placeholders in these options, so a value that cannot be used causes a warning, never an error.
"""

from __future__ import annotations

from config.email_address import is_address
from coordination.jobs.values import notify
from p2p.features.slurm.commands.options import Options

_EVENTS = {"BEGIN": ("begin",), "END": ("end",), "FAIL": ("fail",), "ALL": notify.EVENTS}


def notify_of(job: Options, notes: list[str]) -> list[str]:
    """The words for `notify`. Adds warnings to `notes`."""
    # As in Slurm, repeated --mail-type options add up.
    types: list[str] = []
    for given in job.given:
        words = _words(given.values.get("mail-type", "").upper())
        types = [] if "NONE" in words else types + words
    if unsent := [word for word in dict.fromkeys(types) if word not in _EVENTS]:
        notes.append(f"--mail-type: {', '.join(unsent)} is not sent; the supported types are BEGIN, END, FAIL and ALL")
    events = [event for event in notify.EVENTS if any(event in _EVENTS.get(word, ()) for word in types)]
    if not events:
        return []
    users = list(dict.fromkeys(_words(job.text("mail-user") or "")))
    addresses = [user for user in users if is_address(user)][: notify.MAX_ADDRESSES]
    if unused := [user for user in users if user not in addresses]:
        why = f"only {notify.MAX_ADDRESSES} addresses are used" if is_address(unused[0]) else "it is not an address"
        instead = "" if addresses else "; your own address is used (p2pctl jobs notify)"
        notes.append(f"--mail-user: {unused[0][:80]!r} is ignored, because {why}{instead}")
    return events + addresses


def _words(text: str) -> list[str]:
    return [word.strip() for word in text.split(",") if word.strip()]
