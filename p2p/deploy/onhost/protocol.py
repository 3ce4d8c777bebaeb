"""The JSON lines that this program prints for `p2p.deploy.host`."""

from __future__ import annotations

import json
from typing import Any

SILENCE_SECONDS = 60  # the client counts as gone after this long without input

JsonObject = dict[str, Any]


class OrderError(Exception):
    """A failed operation, with a message and a hint for the user."""

    def __init__(self, sentence: str, hint: str = "") -> None:
        super().__init__(sentence)
        self.sentence, self.hint = sentence, hint


def send(message: JsonObject) -> None:
    print(json.dumps(message), flush=True)  # noqa: T201 - standard output is the connection


def report_progress(text: str) -> None:
    send({"say": text})
