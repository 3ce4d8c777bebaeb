"""Follows the guide to a fleet that learns, and rolls its model back."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.lab.checkouts import Operator
from tests.lab.lab import Lab, eventually
from tests.support.sources.documents import Page

pytestmark = pytest.mark.campaign("hosts")

PROGRAMS = Path(__file__).with_name("learning_programs")


def test_guide_makes_both_sizes_learn_and_its_roll_back_lasts():
    with Page("docs/operating/self-play.md") as page:
        (jobs, _, _), (start, apply, watch, _, roll_back, _) = page.take("yaml"), page.take("bash")
    with Lab() as lab:
        operator = Operator(lab)
        lab.laptop.write({"jobs.yaml": jobs, **{f"game/{file.name}": file.read_text() for file in PROGRAMS.iterdir()}})
        for block in ("chmod +x game/*", start, apply, watch):
            operator.type(block)

        def versions(name):
            is_known = name in [found["name"] for found in operator.get("/files")["files"]]
            return operator.get(f"/files/{name}")["versions"] if is_known else []

        def read_by(version):
            return {read["name"]: read["versions"] for read in version["made_by"]["made_from"]}

        start = int(read_by(eventually(lambda: versions("best-9"))[-1])["net-9"])
        operator.post(f"/files/net-9@{start}/tags", pinned=True)
        eventually(lambda: len(versions("best-9")) >= 2 and versions("best-13"))
        *_, bad, good = versions("best-9")
        assert read_by(bad)["best-9"] == str(good["version"])

        last = versions("net-9")[0]["version"]
        operator.type(roll_back.replace("net-9 6", f"net-9 {start}"))

        following = eventually(lambda: [found for found in versions("net-9") if found["version"] > last])
        assert read_by(following[-1])["net-9"] == str(start)
        assert bad["version"] not in [found["version"] for found in versions("best-9")]
        assert not operator.get("/jobs?state=failed")["jobs"]
        assert operator.get("/populator")["details"]["problems"] == []
