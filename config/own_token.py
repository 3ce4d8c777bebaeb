"""Finds the token that ``config/cluster.yaml`` names, for an operator's programs on a node's machine.

``python -m config.own_token`` prints the path of its file, for the runbooks. Like `config.access`, this module does
not import `config.settings`.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from config import documents
from config.access import DEFAULT_PORT, with_home
from config.documents import Unreadable

CHECKOUT = Path(__file__).resolve().parents[1]


class OwnToken(NamedTuple):
    file: Path
    port: str  # of the node that has this token


def find() -> OwnToken | None:
    """Reads the settings of the current folder, or else those of the checkout, as a node does. A node's start reports
    an invalid file."""
    for folder in (Path(), CHECKOUT):
        with suppress(OSError, Unreadable, ValueError):
            match settings := documents.parse(documents.read(folder / "config/cluster.yaml")).value:
                case {"auth_token_file": str(file)}:
                    return OwnToken(folder.absolute() / with_home(Path(file)), str(settings.get("port", DEFAULT_PORT)))
            return None
    return None


if __name__ == "__main__" and (token := find()):
    print(token.file)  # noqa: T201
