"""Each page of the dashboard, in a real browser against a real node."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Route, expect

from tests.browser.conftest import IMAGE, REFUSED, SCRIPT, Watched, hide, quiet, turn_to
from tests.support.nodes import NodeProcess

MEMBERS = 120


@pytest.fixture(scope="module")
def ids(node: NodeProcess) -> Iterator[dict[str, str]]:
    """The ids of a completed, a failed and a pending job, and of an array."""
    jobs = {
        "completed": node.submit(
            command=["sh", "-c", "echo out; echo err >&2; echo '{\"score\": 0.75}' > $P2P_JOB_DIR/result.json"],
            name="a named job",
            group="research",
        ),
        "failed": node.submit(command=["sh", "-c", "echo reason-of-failure >&2; exit 3"], max_attempts=1),
        "pending": node.submit(command=["true"], requires={"gpus": 8}),
        "array": node.submit(command=["true"], array=f"0-{MEMBERS - 1}", group="many", requires={"gpus": 8}),
    }
    for state in ("completed", "failed"):
        node.wait_for(jobs[state], state)
    yield jobs
    for name in ("pending", "array"):
        node.request("POST", f"/jobs/{jobs[name]}/cancel")


def test_cluster_page_shows_the_queue_the_nodes_and_the_events(
    tab: Watched, node: NodeProcess, ids: dict[str, str]
) -> None:
    page = tab.go("#/cluster")
    expect(page).to_have_title("Cluster · P2P orchestrator")
    expect(page.locator("#facts")).to_contain_text("through n1 (leader) · leader n1 · term ")
    expect(page.locator("#facts")).to_contain_text("linearizable, now")
    tile = page.locator("a.tile")
    expect(tile).to_have_count(1)
    expect(tile).to_contain_text("n1")
    expect(tile).to_contain_text("leader")
    expect(tile).to_contain_text("alive")
    queue = node.request("GET", "/work_queue_status")[1]
    assert queue["pending"] > MEMBERS
    assert queue["failed_hour"] > 0
    for name, figure in (("Failed, 1 h", queue["failed_hour"]), ("Pending", queue["pending"])):
        expect(page.get_by_role("link", name=re.compile(f"^{name}")).locator(".value")).to_have_text(str(figure))
    expect(page.locator("[data-type=WORK_FAILED]").first).to_contain_text("failed on n1: exit code 3")
    page.get_by_label("Filter the nodes").fill("nothing is called so")
    expect(tile).to_have_count(0)
    page.get_by_label("Filter the nodes").fill("zone=<b>eu")
    tile.click()
    expect(page.locator("h1")).to_have_text("n1")


def test_queue_page_counts_by_kind_and_group_and_links_to_the_jobs(tab: Watched, ids: dict[str, str]) -> None:
    page = tab.go("#/queue")
    row = page.get_by_role("row", name=re.compile("^research"))
    expect(row.get_by_role("cell").nth(4)).to_have_text("1")
    expect(page.locator("figure", has_text="Finished per minute").locator(".reading")).to_contain_text("completed")
    row.get_by_role("link", name="1", exact=True).click()
    expect(page).to_have_url(re.compile(r"#/jobs\?group=research&state=completed$"))
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.locator("tbody tr")).to_contain_text("a named job")


def test_jobs_are_paged_by_the_server_and_the_back_button_goes_back(tab: Watched, ids: dict[str, str]) -> None:
    page = tab.go(f"#/jobs?array={ids['array']}")
    rows = page.locator("tbody tr")
    first = rows.first.locator("th a")
    expect(rows).to_have_count(50)
    expect(first).to_have_attribute("href", f"#/jobs/{ids['array']}.119")
    page.get_by_role("link", name="Older jobs").click()
    expect(first).to_have_attribute("href", f"#/jobs/{ids['array']}.69")
    page.get_by_role("link", name="Older jobs").click()
    expect(rows).to_have_count(20)
    expect(page.get_by_role("link", name="Older jobs")).to_be_hidden()
    page.go_back()
    expect(first).to_have_attribute("href", f"#/jobs/{ids['array']}.69")
    page.go_back()
    expect(first).to_have_attribute("href", f"#/jobs/{ids['array']}.119")


def test_filters_and_the_search_are_in_the_url(tab: Watched, ids: dict[str, str]) -> None:
    page = tab.go("#/jobs")
    page.get_by_label("Search the jobs").fill("REASON-of-failure")
    page.get_by_label("Search the jobs").press("Enter")
    expect(page.locator("tbody tr")).to_have_count(1)
    expect(page.locator("tbody th")).to_contain_text("sh -c 'echo reason-of-failure")  # it has no name
    assert page.url.endswith("#/jobs?q=REASON-of-failure")
    page.get_by_label("State").select_option("completed")
    expect(page.locator("tbody tr")).to_have_count(0)
    page.get_by_role("link", name="Reset").click()
    expect(page.get_by_role("row", name="In progress")).to_have_count(0)
    array = page.get_by_role("row", name=re.compile(f"array of {MEMBERS}"))
    expect(array).to_have_count(1)
    expect(array).to_contain_text(f"0 of {MEMBERS} done; fits on no node")
    expect(page.locator(f"a[href*='{ids['array']}.']")).to_have_count(0)
    tab.go("#/nothing")
    tab.go("#/jobs?q=REASON-of-failure&state=completed")  # as when opening a shared URL
    expect(page.get_by_label("Search the jobs")).to_have_value("REASON-of-failure")
    expect(page.get_by_label("State")).to_have_value("completed")


def test_job_page_shows_history_result_and_log(tab: Watched, ids: dict[str, str]) -> None:
    page = tab.go(f"#/jobs/{ids['completed']}")
    expect(page.locator("h1")).to_have_text("a named job")
    for state in ("pending", "claimed", "running", "completed"):
        expect(page.locator(".story")).to_contain_text(state)
    expect(page.locator(".json")).to_contain_text('"score": 0.75')
    expect(page.get_by_label("stdout", exact=True)).to_have_text("out\n")
    expect(page.locator(".logs")).to_contain_text("4 bytes, complete")
    expect(page.get_by_label("stderr", exact=True)).to_have_text("err\n")


def test_retried_job_has_a_timeline_and_a_short_one_has_none(
    tab: Watched, node: NodeProcess, ids: dict[str, str]
) -> None:
    id = node.submit(command=["sh", "-c", 'sleep 0.1; [ "$P2P_ATTEMPT" = 2 ]'], retry_backoff_seconds=0)
    node.wait_for(id, "completed")
    card = tab.go(f"#/jobs/{id}?tab=attempts").get_by_label("Timeline")
    expect(card).to_contain_text(re.compile(r"Goodput: \d+ % of .* repeated work.*attempt 2: got no checkpoint"))
    expect(card.locator("tbody td:last-child")).to_have_text([re.compile("its process failed"), "completed"])
    expect(card.locator(".times:not(.key) .repeated")).to_have_count(1)
    page = tab.go(f"#/jobs/{ids['completed']}?tab=attempts")
    expect(page.locator("h1")).to_have_text("a named job")
    expect(page.get_by_label("Timeline")).to_be_hidden()


def test_curves_of_one_job_and_of_several_overlaid(tab: Watched, node: NodeProcess) -> None:
    line = 'echo "{\\"losses\\": [3, 2, $0], \\"accuracy\\": 0.$0}" > $P2P_JOB_DIR/result.json'
    first, second = (node.submit(command=["sh", "-c", line, end], name=f"run {end}") for end in ("1", "0"))
    for job in (first, second):
        node.wait_for(job, "completed")
    page = tab.go(f"#/jobs/{first}")
    curves = page.get_by_role("region", name="Curves")
    expect(curves.locator("figure")).to_have_count(1)  # the accuracy is a single value, so it has no chart
    expect(curves.locator("figure")).to_contain_text("losses")
    curves.get_by_role("link", name="Compare with other jobs").click()
    page.get_by_label("Jobs to add").fill(second)
    page.get_by_role("button", name="Add").click()
    expect(page).to_have_url(re.compile(rf"#/compare\?jobs={first}%2C{second}$"))
    expect(curves.locator("figure")).to_have_count(2)
    rows = page.get_by_role("region", name="Runs with their parameters and metrics").locator("tbody tr")
    expect(rows.filter(has_text="run 1")).to_contain_text("0.1")
    plot = curves.locator("figure", has_text="losses")
    assert plot.locator("path.line").count() == 2
    plot.locator("svg.plot").hover(position={"x": 1, "y": 8})
    expect(plot.locator(".reading")).to_have_text(re.compile("^run [01]: 3 at 0$"))
    page.get_by_role("button", name="Remove run 1").click()
    expect(rows).to_have_count(1)


def test_list_shows_metrics_and_compares_the_selected_runs(tab: Watched, node: NodeProcess) -> None:
    line = """printf '{"step": %s, "val_loss": %s}\\n' 1 8 2 0 3 4 4 $0 > reports.jsonl"""
    jobs = [node.submit(command=["sh", "-c", line, end], name=f"run {end}", group="picked") for end in "123"]
    numbers = [str(node.wait_for(job, "completed")["number"]) for job in jobs]
    asked: list[str] = []
    tab.page.on("request", lambda request: asked.append(request.url))
    page = tab.go("#/jobs?group=picked&state=completed")
    expect(page.locator("tbody tr")).to_have_count(3)
    for end, number in zip("123", numbers, strict=True):
        row = page.get_by_role("row", name=f"run {end}")
        expect(row.locator(".pick")).to_have_text(number)
        expect(row.locator(".metric")).to_have_text(f"val_loss {end}")
    headings = ["No.", "Job", "State", "Latest metric", "Run time", "When", "Details"]
    expect(page.locator("thead th:visible")).to_have_text(headings)
    expect(page.locator(".same")).to_contain_text("group picked")
    expect(page.locator("body")).not_to_contain_text("linearizable")
    assert all(job in url for url in asked if "/results" in url for job in jobs), "one request covers all rows"
    page.get_by_label("Select all listed jobs").check()
    page.get_by_role("checkbox", name="run 2").press("Space")

    page.get_by_role("link", name="Compare 2 selected").click()
    chart = page.locator("figure", has_text="val_loss")
    expect(chart.locator("text.x")).to_have_text(["1", "2", "3", "4"])
    page.get_by_label("Log scale").check()
    page.get_by_label("Smoothing").fill("0.9")
    page.get_by_label("Metric to sort by").select_option("by val_loss")
    shared = page.url.partition("#")[2]
    tab.go("#/jobs").get_by_role("button", name="Clear selection").click()
    tab.go(f"#{shared}")
    expect(chart).to_contain_text("2 of 8 points left out: not positive")
    expect(chart.locator("path.line.raw")).to_have_count(2)
    expect(chart.locator("tbody td:nth-child(4)")).to_have_text(["0", "0"])  # the raw minimum
    expect(page.get_by_text("The lowest val_loss of 2 completed runs is 0,")).to_be_visible()
    page.get_by_label("X axis").select_option("time")
    expect(chart).to_contain_text("8 of 8 points left out: reported without a time")


def test_results_of_a_grid_are_sorted_by_any_column_and_label_the_curves(tab: Watched, node: NodeProcess) -> None:
    line = 'printf \'{"val": -%s, "losses": [3, 2, %s], "%s": 1}\' "$0" "$0" "$2" > $P2P_JOB_DIR/result.json'
    rows = [{"lr": "0.1", "constructor": IMAGE}, {"lr": "1e-3", "constructor": "b"}, {"lr": "0.5", "constructor": "c"}]
    grid = node.submit(command=["sh", "-c", line, "{lr}", "{constructor}", SCRIPT], grid=rows)
    node.wait_for(grid, "completed")
    page = tab.go(f"#/compare?jobs={grid}")
    table = page.get_by_role("region", name="Runs with their parameters and metrics")
    rates = table.locator("tbody td:nth-child(3)")
    expect(rates).to_have_text(["0.1", "1e-3", "0.5"])
    expect(table).to_contain_text(IMAGE)
    expect(table.get_by_role("columnheader", name=SCRIPT)).to_be_visible()
    table.get_by_role("button", name="lr").click()
    expect(rates).to_have_text(["1e-3", "0.1", "0.5"])
    page.keyboard.press("Enter")  # the heading has kept the focus
    expect(rates).to_have_text(["0.5", "0.1", "1e-3"])
    expect(table.get_by_role("columnheader", name="lr")).to_have_attribute("aria-sort", "descending")
    page.get_by_label("Metric to sort by").select_option("by val")
    expect(page.get_by_text("The lowest val of 3 completed runs is -0.5, in lr=0.5 constructor=c.")).to_be_visible()
    curves = page.get_by_role("region", name="Curves")
    expect(curves.locator(".legend a")).to_have_text(["lr=0.5 constructor=c", re.compile("<img"), re.compile("1e-3")])
    expect(curves.locator("figure", has_text="losses").locator("path.line")).to_have_count(3)


@pytest.mark.campaign("variants")
def test_results_of_a_large_array_are_paged(tab: Watched, node: NodeProcess) -> None:
    grid = node.submit(command=["echo", "{n}"], grid={"n": list(range(250))}, requires={"gpus": 64}, at_once=1)
    try:
        page = tab.go(f"#/compare?jobs={grid}&sort=n&desc=1&offset=100")
        expect(page.get_by_text("Runs 101 to 200 of 250")).to_be_visible()
        page.get_by_role("button", name="Next").click()
        expect(page.locator(".results tbody td:nth-child(3)")).to_have_text([str(n) for n in range(49, -1, -1)])
        expect(page.get_by_role("button", name="Next")).to_be_disabled()
    finally:
        node.request("POST", f"/jobs/{grid}/cancel", {})


@pytest.mark.parametrize(
    ("script", "metrics"),
    [
        ("""printf '{"step": 1, "val": 3}\\n{"step": 2, "val": 2}\\n' > reports.jsonl""", {}),
        ("echo val 3; echo val 2", {"val": "val ([0-9.]+)"}),
    ],
    ids=["reports", "output"],
)
def test_job_without_progress_or_result_has_curves(
    tab: Watched, node: NodeProcess, script: str, metrics: dict[str, str]
) -> None:
    job = node.submit(command=["sh", "-c", script], metrics=metrics)
    node.wait_for(job, "completed")
    expect(tab.go(f"#/jobs/{job}").get_by_role("region", name="Curves").locator("figure")).to_contain_text("val")


def test_versions_of_a_name_have_pages(tab: Watched, node: NodeProcess) -> None:
    jobs = [node.submit(command=["sh", "-c", f"printf {digit} > $P2P_OUTPUT_DIR/f"]) for digit in (0, 1)]
    roots = [node.wait_for(job, "completed")["outputs"][0]["root"] for job in jobs]
    for number in range(101):
        node.request("POST", "/files", {"name": "many/x", "root": roots[number % 2], "size": 1, "files": 1})
    page = tab.go("#/files/many%2Fx")
    expect(page.get_by_role("rowheader")).to_have_count(100)
    page.get_by_role("link", name="Older versions").click()
    expect(page.get_by_role("rowheader")).to_have_text(["1"], use_inner_text=True)
    expect(page.get_by_role("link", name="Older versions")).to_be_hidden()
    page.get_by_role("link", name="Newest").click()
    expect(page.get_by_role("rowheader")).to_have_count(100)
    node.request("DELETE", "/files/many/x")


def test_page_of_a_name_marks_pinned_versions_and_mentions_withdrawn_ones(tab: Watched, node: NodeProcess) -> None:
    jobs = [node.submit(command=["sh", "-c", f"printf {digit} > $P2P_OUTPUT_DIR/f"]) for digit in (0, 1)]
    roots = [node.wait_for(job, "completed")["outputs"][0]["root"] for job in jobs]
    for root in roots * 2:
        node.request("POST", "/files", {"name": "held", "root": root, "size": 1, "files": 1})
    assert node.request("POST", "/files/held@1/tags", {"pinned": True})[0] == 200
    assert node.request("POST", "/files/held/rollback", {"version": 2})[0] == 200
    page = tab.go("#/files/held")
    expect(page.get_by_role("rowheader")).to_have_text(["2", "1 pinned"], use_inner_text=True)
    expect(page.get_by_text("A roll-back has withdrawn held@3-4.")).to_be_visible()
    node.request("DELETE", "/files/held")


def test_output_files_are_listed_and_downloaded(tab: Watched, node: NodeProcess) -> None:
    line = 'mkdir $P2P_OUTPUT_DIR/d; printf weights > "$P2P_OUTPUT_DIR/d/$1"'
    job = node.submit(command=["sh", "-c", line, "sh", IMAGE])
    node.wait_for(job, "completed")
    [left] = node.job(job)["outputs"]
    assert (
        node.request("POST", "/files", {"name": "models/best", "root": left["root"], "size": 7, "files": 1})[0] == 200
    )
    page = tab.go(f"#/jobs/{job}")
    files = page.get_by_role("region", name="Files", exact=True)
    turn_to(page, "All files")
    expect(files).to_contain_text("1 file, 7 B, on 1 node: n1")
    expect(files.get_by_role("rowheader", name=f"d/{IMAGE}")).to_be_visible()
    with page.expect_download() as saved:
        files.get_by_role("button", name="Download").click()
    assert Path(saved.value.path()).read_text() == "weights"
    page.get_by_role("link", name="Files", exact=True).click()
    expect(page.get_by_role("row", name="models/best @1")).to_contain_text("1 node: n1")
    page.get_by_role("link", name="models/best").click()
    expect(page.get_by_role("row", name="1 7 B 1 data")).to_be_visible()
    tab.go("#/nodes/n1")
    expect(page.locator(".facts-list")).to_contain_text(re.compile(r"Files[\d.]+ k?B of [\d.]+ [GT]B, \d+ folder"))
    node.request("DELETE", "/files/models/best")


def test_a_running_job_shows_its_outputs_snapshot_and_warnings(
    tab: Watched, node: NodeProcess, ids: dict[str, str]
) -> None:
    """The responses are stubbed, so that the test does not wait for a worker to take snapshots."""
    tree, taken = {"root": "a" * 64, "size": 7, "files": 1}, {"at": time.time() - 600, "final": False}
    failed = {**tree, "attempt": 1, "rank": 0, "ok": False}
    members = [{"rank": 0, "outputs": tree, "checkpoints": None}]
    job = node.job(ids["failed"]) | {
        "id": "fit", "state": "running", "attempt": 2, "output_paths": ["out", IMAGE], "outputs": [failed],
        "snapshot": {**taken, "attempt": 1, "size": 7, "files": 1, "members": members},
        "error": "exit code 3; it began anew, empty", "warnings": ["it began anew, empty", "the disk is full"],
        "failure": "exit code 3", "not_retried": [],
    }  # fmt: skip
    job["warning_details"] = [{"code": "other", "message": text} for text in job["warnings"]]

    def listing(route: Route) -> None:
        snapshot = {**tree, **taken, "nodes": ["n1"]} if "snapshot=1" in route.request.url else None
        file = {"path": "out/saved" if snapshot else "out/torn", "kind": "file", "size": 7, "target": None}
        left = [{**failed, "nodes": ["n1"]}]
        route.fulfill(json={"left": left, "attempt": 1, "rank": 0, "snapshot": snapshot, "files": [file], "total": 1})

    page = tab.page
    page.route("**/jobs/fit", lambda route: route.fulfill(json=job))
    page.route("**/jobs/fit/files?*", listing)
    tab.go("#/jobs/fit?tab=details", allowed=REFUSED)
    facts, files = (page.get_by_role("region", name=name, exact=True) for name in ("Details", "Files"))
    expect(facts).to_contain_text(f"Outputsout, {IMAGE}")
    expect(facts).to_contain_text(re.compile(r"Last snapshot.+ ago, 1 file, 7 B, during attempt 1"))
    expect(page.get_by_role("region", name="Warnings")).to_contain_text("Warning: the disk is full")
    expect(page.get_by_role("region", name="Earlier attempt")).to_have_text("An earlier attempt ended: exit code 3")
    turn_to(page, "All files")
    expect(files).to_contain_text(re.compile(r"snapshot of .+: 1 file, 7 B, on 1 node"))
    expect(files.get_by_role("rowheader")).to_have_text(["out/saved"])
    files.get_by_label("Source of the files").select_option(label="attempt 1, failed")
    expect(files.get_by_role("rowheader")).to_have_text(["out/torn"])
    expect(files).not_to_contain_text("snapshot of")
    job |= {"attempt": 3, "earlier_snapshots": [job["snapshot"] | {"attempt": 2}, job["snapshot"]], "snapshot": None}
    expect(files.get_by_role("option")).to_have_text(["attempt 2, snapshot", "attempt 1, failed"])
    expect(files).to_contain_text("p2pctl fetch --attempt")


def test_dropped_results_are_shown_as_warnings(tab: Watched, node: NodeProcess) -> None:
    for code, state in ((0, "completed"), (3, "failed")):
        job = node.submit(command=["sh", "-c", f"mkfifo $P2P_OUTPUT_DIR/pipe; exit {code}"], max_attempts=1)
        node.wait_for(job, state)
        page = tab.go(f"#/jobs/{job}")
        expect(page.get_by_role("region", name="Warnings")).to_contain_text("'pipe' is neither a file nor a folder")
        expect(page.get_by_role("region", name="Error")).to_have_text(["exit code 3"] if code else [])


def test_failed_and_pending_jobs_show_their_reasons(tab: Watched, ids: dict[str, str]) -> None:
    page = tab.go(f"#/jobs/{ids['failed']}")
    expect(page.get_by_role("region", name="Error")).to_contain_text("exit code 3")
    expect(page.locator(".log:visible")).to_have_text("reason-of-failure\n")
    tab.go(f"#/jobs/{ids['pending']}")
    expect(page.locator(".note").first).to_contain_text("needs 8 GPUs; the most on one node is 0")
    tab.go(f"#/jobs/{ids['array']}")
    expect(page.get_by_role("region", name="Array")).to_contain_text(f"Array of {MEMBERS} jobs")
    expect(page.locator("tbody th a").first).to_have_attribute("href", f"#/jobs/{ids['array']}.{MEMBERS - 1}")


def test_gang_members_have_own_logs_and_none_runs_after_a_failure(
    tab: Watched, node: NodeProcess, ids: dict[str, str]
) -> None:
    """The responses are stubbed. test_dashboard_cluster.py uses real members."""
    members = [{"rank": 0, "worker": "n1", "state": "running"}, {"rank": 1, "worker": "n2", "state": "ended"}]
    gang = {**node.job(ids["failed"]), "id": "gang", "members": members}

    def log(route: Route) -> None:
        text = f"I am {'1 on n2' if 'rank=1' in route.request.url else '0 on n1'}\n"
        headers = {"X-P2P-Log-Size": str(len(text)), "X-P2P-Log-Start": "0", "X-P2P-Log-Offset": "0"}
        route.fulfill(headers=headers, body="" if "limit=0" in route.request.url else text)

    page = tab.page
    page.route("**/jobs/gang", lambda route: route.fulfill(json=gang))
    page.route("**/jobs/gang/logs?*", log)
    page.route("**/jobs/gang/graph", lambda route: route.fulfill(json={"edges": []}))
    page.route("**/curves?jobs=gang*", lambda route: route.fulfill(json={"charts": [], "jobs": []}))
    tab.go("#/jobs/gang")
    expect(page.get_by_label("stdout", exact=True)).to_have_text("I am 0 on n1\n")
    page.get_by_label("Rank", exact=True).select_option("1")
    expect(page.get_by_label("stdout", exact=True)).to_have_text("I am 1 on n2\n")
    turn_to(page, "Attempts").get_by_role("button", name="Show the log of rank 0").click()
    expect(page.get_by_label("Rank", exact=True)).to_have_value("0")
    expect(page.get_by_label("stdout", exact=True)).to_have_text("I am 0 on n1\n")
    table = turn_to(page, "Attempts").get_by_role("region", name="Gang", exact=True)
    expect(table).to_contain_text("failed, or was stopped with the others")
    expect(table).not_to_contain_text("running")


def test_unknown_job_and_page_are_reported(tab: Watched) -> None:
    page = tab.go("#/jobs/nobody-knows-it", allowed=REFUSED)
    expect(page.locator("main")).to_contain_text("There is no job nobody-knows-it")
    tab.go("#/no-such-page")
    expect(page.locator("h1")).to_have_text("Page not found")


def let_go_on(node: NodeProcess, job: str, gate: str) -> None:
    """Releases the job from one of its FIFOs. Each is used once, because a second read may still find the old
    writer."""
    (found,) = node.data.glob(f"**/{job}*/**/{gate}")
    found.write_text("go\n")


def test_log_is_live_pauses_on_scroll_and_keeps_only_the_newest_part(tab: Watched, node: NodeProcess) -> None:
    script = """
        mkfifo first second; seq -f 'line %g' 200; printf '10 %%\\r20 %%'; read go < first; echo ' the end'
        read go < second; long=$(printf '%0999d' 0); for n in $(seq 300); do echo $((1000 + n))$long; done
    """
    job = node.submit(command=["sh", "-c", script], requires={"cpus": 1})
    page = tab.go(f"#/jobs/{job}")
    log, follow = page.get_by_label("stdout", exact=True), page.get_by_role("button", name="Follow stdout")
    expect(log).to_contain_text("line 200\n20 %")  # the incomplete last line
    expect(log).not_to_contain_text("10 %")
    log.evaluate("log => log.scrollTop = 0")
    expect(follow).to_have_attribute("aria-pressed", "false")
    quiet(tab)  # a hidden tab holds no connection, and resumes at its offset
    let_go_on(node, job, "first")
    hide(page, False)
    expect(log).to_contain_text("line 200\n20 % the end")
    assert log.evaluate("log => log.scrollTop") == 0
    follow.click()
    assert log.evaluate("log => log.scrollHeight - log.scrollTop - log.clientHeight") < 2
    let_go_on(node, job, "second")
    expect(page.locator(".logs")).to_contain_text(re.compile(r"30\d,\d{3} bytes, complete"))
    lines = log.evaluate("log => log.textContent").splitlines(keepends=True)
    assert 256 * 1024 - 1_004 < sum(map(len, lines)) <= 256 * 1024
    assert {len(line) for line in lines} == {1_004}, "whole lines"
    assert lines[-1].startswith("1300")


def test_events_come_live_and_are_filtered_by_type(tab: Watched, node: NodeProcess) -> None:
    page = tab.go("#/events?type=work")
    expect(page.locator("#status")).to_have_text("live")
    job = node.submit(command=["true"], requires={"cpus": 1})
    rows = page.locator(".event-list li")
    expect(rows.filter(has_text=f"Job {job} completed on n1.")).to_have_count(1)
    page.get_by_label("Types of events").select_option("WORK_QUEUED")
    expect(page).to_have_url(re.compile("type=WORK_QUEUED$"))
    expect(rows.filter(has_text=" completed")).to_have_count(0)
    page.get_by_label("Filter the events").fill(job)
    expect(rows).to_have_count(1)


@pytest.mark.campaign("variants")
def test_hidden_page_sends_no_requests_and_misses_no_event(
    tab: Watched, node: NodeProcess, ids: dict[str, str]
) -> None:
    page = tab.go("#/cluster")  # it also polls the reasons, because jobs are pending
    expect(page.locator("#status")).to_have_text("live")
    quiet(tab)
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.clock.run_for(30_000)
    with page.expect_request("**/ready"):  # a barrier: earlier requests are recorded by then
        page.evaluate("void fetch('/ready')")
    assert len(asked) == 1
    missed = node.submit(command=["false"], max_attempts=1, requires={"cpus": 1})
    node.wait_for(missed, "failed")
    with page.expect_request("**/work_queue/reasons"):  # polled less often than the rest
        hide(page, False)
    expect(page.locator("#status")).to_have_text("live")
    assert any(url.endswith("/events") for url in asked)
    tab.go("#/events?type=WORK_FAILED")
    expect(page.locator(".event-list li").filter(has_text=missed)).to_have_count(1)


def test_node_page_shows_resources_jobs_and_history(tab: Watched, node: NodeProcess) -> None:
    """This test comes last, because a node samples its history only every ten seconds."""
    job = node.submit(command=["sleep", "600"], requires={"cpus": 1})
    node.wait_for(job, "running")
    page = tab.go("#/nodes/n1")
    expect(page.locator(".facts-list")).to_contain_text("16")
    expect(page.locator(f"th a[href$='{job}']")).to_be_visible()
    expect(page.locator("figure", has_text="CPU").locator(".reading")).to_have_text(re.compile(r"^\d+ %$"))
    page.locator("figure", has_text="Running jobs").get_by_text("As a table").click()
    expect(page.get_by_role("columnheader", name="jobs", exact=True)).to_be_visible()
    node.request("POST", f"/jobs/{job}/cancel")
