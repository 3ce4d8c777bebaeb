"""Writes the pages. With ``--check`` it only prints which are out of date, and ends with 1 if there is one."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

from p2p.reference import alerts, events, http_api, settings

FOLDER = Path("docs/reference")
PAGES: dict[str, Callable[[], str]] = {
    "http-api.md": http_api.page,
    "settings.md": settings.page,
    "events.md": events.page,
    "alerts.md": alerts.page,
}


def main(arguments: list[str]) -> int:
    stale = [name for name, page in PAGES.items() if _written(name) != page()]
    for name in stale:
        if "--check" in arguments:
            print(f"{FOLDER / name} is out of date; run: python -m p2p.reference")  # noqa: T201
        else:
            (FOLDER / name).write_text(PAGES[name](), encoding="utf-8")
    return 1 if stale and "--check" in arguments else 0


def _written(name: str) -> str:
    file = FOLDER / name
    return file.read_text(encoding="utf-8") if file.exists() else ""


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
