"""Jobs of a file that refer to each other by name."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from p2p.cli.output.terminal import say
from p2p.cli.submit import jobs_file
from p2p.jobfile import reader
from p2p.system.errors import Usage

OUTSIDE = "01jb2x7k3m9qv4c8d5e6f"
BACKWARDS = f"""\
- {{name: report, command: [a], depends_on: ["evaluate:ended", {OUTSIDE}]}}
- {{name: evaluate, command: [b], from: {{model: {{job: train, best: val}}}}}}
- {{name: train, command: [c], array: 2, from: prepare}}
- {{name: prepare, command: [d]}}
"""


class Node:
    """Gives each job its name as its id."""

    def __init__(self) -> None:
        self.jobs: list[dict[str, Any]] = []

    def post_once(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        self.jobs += body["jobs"]
        return {"ids": [job["name"] for job in body["jobs"]], "created": [True] * len(body["jobs"])}


def read(tmp_path: Path, text: str) -> list[reader.FileJob]:
    (tmp_path / "p.yaml").write_text(text)
    return reader.read(tmp_path / "p.yaml", note=say)


def test_steps_are_submitted_after_those_they_need_and_ids_keep_the_order_of_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs_file, "BATCH_JOBS", 2)
    node: Any = Node()
    response = jobs_file.submit(node, read(tmp_path, BACKWARDS), tmp_path)
    assert response["ids"] == ["report", "evaluate", "train", "prepare"]
    _, train, evaluate, report = node.jobs
    assert train["from"] == {"prepare": {"job": "#0"}}
    assert evaluate["from"] == {"model": {"job": "train", "best": "val"}}  # an id, from the previous batch
    assert report["depends_on"] == ["#0:ended", OUTSIDE]


def test_names_may_repeat_if_nothing_refers_to_them(tmp_path: Path) -> None:
    jobs = read(tmp_path, "- {name: a, command: [a]}\n- {name: a, command: [a], from: '#0:in'}\n")
    assert [job.step for job in jobs] == [None, None]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("from: prepare", "from: perpare", r"p.yaml:3: .*no step named 'perpare'; did you mean 'prepare'\?"),
        ("from: prepare", "from: 12", "p.yaml:3: .*needs its full id"),
        ("from: prepare", "from: '#3'", "p.yaml:3: .*not an earlier job"),
        ("name: report", "name: prepare", "p.yaml:3: .*lines 1 and 4 are both named 'prepare'"),
        ("from: prepare", "depends_on: train", "p.yaml:3: .*cycle: train needs train"),
        ("[d]", "[d], from: evaluate", "p.yaml:2: .*cycle: evaluate needs train needs prepare needs evaluate"),
        ("best: val", "bset: val", "p.yaml:2: .*did you mean `best`"),
        ("{model: {job: train, best: val}}", "{job: train, best: val}", "p.yaml:2: .*needs a path"),
    ],
)
def test_bad_reference_is_reported_with_its_line(tmp_path: Path, old: str, new: str, message: str) -> None:
    with pytest.raises(Usage, match=message):
        read(tmp_path, BACKWARDS.replace(old, new))
