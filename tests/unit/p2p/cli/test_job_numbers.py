"""Commands accept job numbers in place of ids."""

from __future__ import annotations

import urllib.parse
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.cli.fetch.command import _sorted_out
from p2p.cli.ids import full_id
from p2p.cli.job_numbers import array_number_of, number_of, own_number_of
from p2p.system.errors import CommandFailed

JOB, ARRAY = "1mad7476caqw2fxtjcvj6", "1mad74g3maqw2fxtjcvj6"
IDS = {7: JOB, 8: ARRAY, 9: f"{ARRAY}.4"}


def resolve(text: str) -> str:
    def ask(path: str) -> dict[str, Any]:
        where, _, query = path.partition("?")
        given = dict(urllib.parse.parse_qsl(query))
        rows = [{"id": id, "number": number, "state": "running"} for number, id in IDS.items()]
        if where == "/job_names":
            return {"jobs": [], "complete": True}
        if "number" not in given:
            return {"ids": [row for row in rows[:2] if row["id"].startswith(given["prefix"])][:1], "more": False}
        return {"ids": [row for row in rows if row["number"] == int(given["number"])], "more": False}

    return full_id(CliClient.__new__(CliClient), text, ask=ask)


@pytest.mark.parametrize(
    ("text", "id"), [("7", JOB), ("9", IDS[9]), ("8", ARRAY), ("8_4", IDS[9]), ("8.04", IDS[9]), ("1mad747", JOB)]
)
def test_number_or_prefix_is_resolved(text: str, id: str) -> None:
    assert resolve(text) == id


@pytest.mark.parametrize(
    "text", ["1", "1_4", "0", "10", "7_4x", "9_4", "9" * 13, "9" * 5000], ids=lambda text: text[:9]
)
def test_unknown_number_is_not_taken_as_a_prefix(text: str) -> None:
    with pytest.raises(CommandFailed) as raised:
        resolve(text)
    assert raised.value.status == 404


def test_numbers_of_records() -> None:
    member = {"id": IDS[9], "number": 9, "array": {"id": ARRAY, "index": 4, "number": 8}}
    array, job = {"id": ARRAY, "number": 8, "array": "4"}, {"id": JOB, "number": 7, "array": None}
    found = [(number_of(record), own_number_of(record), array_number_of(record)) for record in (job, array, member)]
    assert found == [("7", 7, 7), ("8", 8, 8), ("8_4", 9, 8)]


def test_fetch_takes_trailing_digits_as_a_job_only_after_other_numbers() -> None:
    assert _sorted_out(["7", "8"], resolve) == ([JOB, ARRAY], None)
    assert _sorted_out([JOB, "8"], resolve) == ([JOB], Path("8"))
