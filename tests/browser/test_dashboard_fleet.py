"""The Fleet page, on a node whose recurring work has come to rest."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import MARKUP, SCRIPT, Watched, serious
from tests.support.nodes import NodeProcess, wait_until

Watch = Callable[..., Watched]
SIZES = [*map(str, range(5, 16)), SCRIPT]
RATING = f"{SCRIPT}elo"


def reporting(result: dict[str, float], **more: Any) -> dict[str, Any]:
    script = 'echo $P2P_JOB_ID > out; echo "$RESULT" > "$P2P_JOB_DIR/result.json"'
    return {
        "command": ["sh", "-c", script],
        "env": {"RESULT": json.dumps(result)},
        "outputs": ["out"],
        "keep": 9,
    } | more


DEFINITION = {
    "kinds": {
        "selfplay": reporting(
            {"games": 30}, inputs={"best": "best@latest"}, publish="games", populate={"pending": 2, "total": 2}
        ),
        "gauntlet": reporting(
            {"draws": 1, "win_rate": 0.625},
            inputs={"best": "best@latest"},
            publish="best",
            publish_if={"win_rate": 0.55},
            populate={"after": {"games": 2}},
        ),
        "training": {
            "command": ["sh", "-c", 'echo "$ERROR" >&2; exit 1'],
            "env": {"ERROR": MARKUP},
            "max_attempts": 1,
            "populate": {"after": {"games": 1}},
        },
        "export": {"command": ["true"], "populate": {"after": {"games": 5}}},
        "tournament": {"command": ["echo", "{size}"], "populate": {"after": {"best": 4}, "vary": {"size": SIZES}}},
        "large": {
            "command": ["echo", "{size}"],
            "requires": {"cpus": 9_000},
            "populate": {"pending": 3, "vary": {"size": [19]}},
        },
    },
    "loops": {
        "main": {
            "until": {"iteration": 1},
            "jobs": [{k: v for k, v in reporting({RATING: 120}).items() if k != "keep"}],
        }
    },
    "schedules": {"nightly": {"cron": "0 0 29 2 *", "job": {"command": ["true"], "inputs": {"best": "best@latest"}}}},
}


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    folder = tmp_path_factory.mktemp("fleet")
    (folder / "jobs.yaml").write_text("kinds: {}")
    settings = {"populator": {"interval_seconds": 0.5}}
    with NodeProcess(folder, ["--jobs-file", str(folder / "jobs.yaml")], settings) as node:
        status, applied = node.request("POST", "/definition", {"text": json.dumps(DEFINITION)})
        assert status == 200, applied

        def is_at_rest() -> bool:
            steps = node.request("GET", "/flows")[1].get("steps", ())
            states = {step["name"]: step["variants"][0]["state"] for step in steps}
            is_promoted = node.request("GET", "/files/best")[0] == 200
            return is_promoted and (states.get("training"), states.get("main")) == ("stopped", "done")

        wait_until(is_at_rest)
        yield node


def box(page: Page, name: str) -> Locator:
    return page.locator(".flows li").filter(has=page.get_by_role("link", name=name, exact=True))


def test_dashboard_opens_on_the_fleet_only_if_that_is_what_runs(
    watch: Watch, fleet: NodeProcess, node: NodeProcess
) -> None:
    watched = watch(fleet, "")
    expect(watched.page.locator("h1")).to_have_text("Fleet")
    watched.go("#/")
    watched.load()
    expect(watched.page.locator("h1")).to_have_text("Trainings")
    expect(watched.go("#/jobs?kind=large").get_by_role("link", name="large size=19")).to_have_count(3)
    expect(watched.go("#/jobs?kind=selfplay").get_by_role("link", name="selfplay", exact=True)).to_have_count(2)
    watched.load(f"{node.url}/dashboard")  # its populator is switched off
    expect(watched.page.locator("h1")).to_have_text("Trainings")


def test_graph_shows_progress_and_causes_with_names_as_text(watch: Watch, fleet: NodeProcess) -> None:
    page = watch(fleet, "#/fleet").page
    expect(box(page, "selfplay")).to_contain_text(re.compile(r"done.*jobs/h · [\d,]+ games/h"))
    expect(box(page, "export")).to_contain_text("2 of 5 new games")
    expect(box(page, "training").locator(".cause")).to_contain_text(f"failed: {MARKUP}")
    expect(box(page, "large")).to_contain_text(re.compile(r"3 queued.*fits on no"))
    expect(box(page, "loop main")).to_contain_text("done after iteration 1")
    expect(box(page, "schedule nightly")).to_contain_text(re.compile(r"next in \d+ d.*reads best"))
    assert serious(page) == []

    # The cycle is drawn, and no box covers another.
    corners = page.locator(".flows li").evaluate_all("all => all.map(box => box.getBoundingClientRect().toJSON())")
    for a, b in combinations(corners, 2):
        assert a["right"] <= b["left"] or b["right"] <= a["left"] or a["bottom"] <= b["top"] or b["bottom"] <= a["top"]
    expect(page.locator(".flows .edge.order")).to_have_count(4)  # by selfplay, gauntlet, the loop and the schedule

    expect(box(page, "tournament").locator(".cells a")).to_have_count(12)
    page.get_by_role("link", name=f"size={SCRIPT}: 1 of 4 new versions of best").click()
    expect(page.get_by_label("Variant")).to_have_value(f"size={SCRIPT}")
    expect(box(page, "tournament").locator(".trigger")).to_have_text("1 of 4 new best")
    box(page, "training").get_by_role("link", name="See the job").click()
    expect(page.locator("h1")).to_have_text("training")


def test_charts_mark_promotions_roll_backs_and_deploys(watch: Watch, fleet: NodeProcess) -> None:
    assert fleet.request("DELETE", "/files/loops/main@1?allow_empty=1", {})[0] == 200
    assert fleet.request("POST", "/files/best/rollback", {"version": 1})[0] == 200
    assert fleet.request("POST", "/alerts", {"name": "fire", "message": MARKUP, "severity": "critical"})[0] == 200
    page = watch(fleet, "#/fleet").page
    charts = page.get_by_role("figure")
    expect(charts.locator("figcaption")).to_have_text(
        [f"loops/main{RATING}latest 120", "bestwin_rate of candidates, which need at least 0.55latest 0.625"]
    )
    expect(page.get_by_role("region", name="Incidents", exact=True)).to_contain_text(f"so farfire {MARKUP}")
    marks = ["roll-back: loops/main@1 dropped"], ["promotion: best@1", "roll-back: best returned to version 1"]
    for chart, events in zip(charts.all(), marks, strict=True):
        chart.get_by_text("As a table").click()
        for event in (*events, "deploy: definition 1"):
            expect(chart.get_by_role("table")).to_contain_text(event)
            expect(chart.locator(f"path.{event.partition(':')[0]}")).to_have_count(1)
    with page.expect_response("**/history?since=365d") as year:
        page.get_by_label("Period").select_option("1 year")
    assert year.value.status == 200
    expect(charts).to_have_count(2)
    expect(page).to_have_url(re.compile(r"#/fleet\?since=365d$"))


def test_each_run_has_its_own_chart_and_players_show_their_lag(watch: Watch, tmp_path: Path) -> None:
    (tmp_path / "jobs.yaml").write_text("kinds: {}")
    settings = {"populator": {"interval_seconds": 0.5}}
    with NodeProcess(tmp_path, ["--jobs-file", str(tmp_path / "jobs.yaml")], settings) as node:

        def run(name: str, accuracy: float, total: int, version: int) -> None:
            train = reporting({"accuracy": accuracy}, publish=name, populate={"pending": 1, "total": total})
            play = reporting(
                {}, inputs={"model": "second@latest"}, publish="games", populate={"pending": 1, "total": 1}
            )
            kinds = {"train": train} | ({"play": play} if total > 2 else {})
            status, applied = node.request("POST", "/definition", {"text": json.dumps({"kinds": kinds})})
            assert status == 200, applied
            wait_until(lambda: node.request("GET", f"/files/{name}@{version}")[0] == 200)

        wait_until(lambda: node.request("GET", "/history")[1].get("recorded_since"))
        run("first", 0.9, total=1, version=1)
        run("second", 0.1, total=2, version=1)
        page = watch(node, "#/fleet").page
        captions = page.get_by_role("figure").locator("figcaption")
        expect(captions).to_have_text(["secondaccuracylatest 0.1", "first (retired)accuracylatest 0.9"])

        run("second", 0.2, total=3, version=2)
        wait_until(lambda: node.request("GET", "/files/games")[0] == 200)
        run("second", 0.3, total=5, version=4)
        page.reload()
        expect(box(page, "play").locator(".lag")).to_have_text(re.compile(r"[23] versions behind second@4"))
        assert node.request("POST", "/files/second/rollback", {"version": 2})[0] == 200
        page.reload()
        expect(captions.first).to_have_text("secondaccuracyback at @2: 0.2")
