"""What someone who trains models sees first: their trainings, and the first screen of a job."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import Route, expect

from tests.browser.conftest import Watched, later, quiet, turn_to
from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess

LOSSES = """printf '{"step": %s, "loss": %s}\\n' 1 8 2 4 3 "$0" > $P2P_JOB_DIR/reports.jsonl"""
NOT_RESUMED = {"code": "not_resumed", "fields": {}, "message": "in any words"}


def test_first_page_shows_running_waiting_and_finished_jobs(tab: Watched, node: NodeProcess) -> None:
    progress = """echo '{"step": 3, "of": 10}' > $P2P_JOB_DIR/progress.json; exec sleep 600"""
    running = [
        node.submit(command=["sh", "-c", f"{LOSSES}; {progress}", last], name=name)
        for name, last in (("learns", "2"), ("diverges", "NaN"))
    ]
    waits = node.submit(command=["true"], name="too large", array=500, requires={"gpus": 8})
    node.wait_for(node.submit(command=["sh", "-c", "echo Boom >&2; exit 3"], name="breaks", max_attempts=1), "failed")
    node.request("POST", "/alerts", {"name": "fan", "severity": "critical", "message": "n1 is hot. Open a window."})
    try:
        number = node.wait_for(running[0], "running")["number"]
        page = tab.go("#/")
        tab.ask_again()
        runs, queued, ended = (
            page.get_by_role("region", name=name).get_by_role("listitem") for name in ("Running", "Waiting", "finished")
        )
        row = runs.filter(has_text="learns")
        expect(row).to_contain_text(re.compile(f"Job {number} · on n1.*step 3 of 10.*loss2At risk.+ of work"))
        expect(row.locator("path.line")).to_have_count(1)
        expect(runs.filter(has_text="diverges")).to_contain_text("lossNaN")
        expect(queued.filter(has_text="too large")).to_contain_text([re.compile("array of 500 jobs.*needs 8 GPUs")])
        expect(ended.filter(has_text="breaks")).to_contain_text("exit code 3: Boom")
        expect(page.locator(".headline")).to_contain_text("n1 is hot. What to do")
    finally:
        node.request("POST", "/alerts/clear", {"name": "fan"})
        for job in (*running, waits):
            node.request("POST", f"/jobs/{job}/cancel")


@pytest.mark.campaign("variants")
def test_first_page_of_a_thousand_running_jobs_makes_few_requests(tab: Watched, node: NodeProcess) -> None:
    """The responses are stubbed."""
    done = node.wait_for(node.submit(command=["true"], name="the last one"), "completed")
    jobs = [done | {"id": f"j{n}", "name": f"run {n}", "state": "running", "finished_at": None} for n in range(1000)]
    jobs[40] |= {"warnings": [NOT_RESUMED["message"]], "warning_details": [NOT_RESUMED]}
    asked: set[str] = set()

    def listing(route: Route) -> None:
        query = parse_qs(urlsplit(route.request.url).query)
        if "cursor" in query:
            route.continue_()
        else:
            route.fulfill(json={"jobs": jobs[: int(query["limit"][0])], "cursor": "2.0.950"})

    def record(route: Route) -> None:
        asked.add(route.request.url)
        route.fulfill(json=jobs[int(route.request.url.rpartition("j")[2])])

    page = tab.page
    page.route("**/job_list?*", listing)
    page.route(re.compile(r"/jobs/j\d+$"), record)
    page.route(re.compile(r"/curves\?jobs=j\d+$"), lambda route: route.fulfill(json={"charts": []}))
    with page.expect_request(f"**/jobs/{done['id']}"):  # the finished jobs are requested last
        tab.go("#/")
    running = page.get_by_role("region", name="Running")
    expect(running.get_by_role("listitem")).to_have_count(12)
    expect(running.get_by_role("listitem").first).to_contain_text(re.compile("run 40.*did not resume.*in any words"))
    expect(running.get_by_role("link", name="12 are shown. See all")).to_be_visible()
    expect(page.locator("main")).to_contain_text("50 or more running")
    expect(running).to_contain_text("Only the newest 50 are checked for warnings")
    assert len(asked) == 12

    jobs.clear()
    page.route("**/job_list?*", lambda route: route.fulfill(json={"jobs": [], "cursor": None}))
    later(tab, 60)
    expect(page.locator(".empty")).to_contain_text(re.compile("No jobs yet.*p2pctl run"))


def test_failed_array_shows_the_cause_and_next_step_of_its_latest_retry(
    tab: Watched, node: NodeProcess, tmp_path: Path
) -> None:
    code = tmp_path / "code"
    code.write_text("3")
    array = node.submit(command=["sh", "-c", f"exit $(cat {code})"], name="retried", array=1, max_attempts=1)
    node.wait_for(array, "failed")
    row = tab.go("#/").get_by_role("listitem").filter(has_text="retried")
    expect(row).to_contain_text("run 1: exit code 3")
    quiet(tab)
    code.write_text("139")
    node.request("POST", "/work_queue/retry_failed", {"array": array})
    node.wait_for(array, "failed")
    tab.ask_again()
    expect(row).to_contain_text("run 1: exit code 139")
    expect(row).to_contain_text("PYTHONFAULTHANDLER")


def test_no_list_shows_a_job_with_a_warning_as_green(tab: Watched, node: NodeProcess) -> None:
    drops: dict[str, Any] = {"command": ["sh", "-c", "mkfifo $P2P_OUTPUT_DIR/pipe"], "group": "warned"}
    jobs = [{**drops, "name": "lone"}, {**drops, "name": "lone too", "array": 1, "depends_on": ["#0"]}]
    job, array = node.request("POST", "/jobs", {"jobs": jobs})[1]["ids"]
    node.wait_for(array, "completed")
    for where, rows in (
        ("#/", ".trainings li"),
        ("#/jobs?group=warned", "tbody tr"),
        (f"#/jobs/{job}", ".graph li"),
        (f"#/compare?jobs={job},{array}", ".results tr"),
    ):
        pills = tab.go(where).locator(rows).filter(has_text="lone").locator(".pill.warn")
        expect(pills).to_have_text(["completed · warning"] * 2)


def test_first_screen_of_a_job_has_what_it_wrote_and_tabs_have_the_rest(
    tab: Watched, node: NodeProcess, tmp_path: Path
) -> None:
    for n in range(250):
        (tmp_path / f"layer_{n}.py").write_text(f"N = {n}\n")
    script = f"{LOSSES}; seq 300; seq 999 > a.csv; echo N > layer_1.py; printf weights > 'z%20#é?.pt'"
    p2pctl("run", "--detach", "--name", "writes", "--", "sh", "-c", script, "2", via=node, cwd=tmp_path)
    [job] = node.request("GET", "/jobs?q=writes")[1]["jobs"]
    node.wait_for(job["id"], "completed")
    tab.page.set_viewport_size({"width": 1366, "height": 768})
    page = tab.go(f"#/jobs/{job['id']}")
    files, log = page.get_by_role("region", name="Files", exact=True), page.get_by_label("stdout", exact=True)
    expect(files.get_by_role("rowheader")).to_have_text(["z%20#é?.pt", "a.csv", "layer_1.py"])
    for part in (page.locator("figure"), log, files):
        expect(part).to_be_in_viewport(ratio=0.99)
    with page.expect_download() as saved:
        files.get_by_role("button", name="Download").first.click()
    assert Path(saved.value.path()).read_text() == "weights"

    page.get_by_role("tab", name="Overview").focus()
    for _ in range(2):
        page.keyboard.press("ArrowRight")
    later(tab, 60)
    expect(page.get_by_role("tab", name="All files", selected=True)).to_be_focused()
    assert page.url.endswith("?tab=files")
    files.get_by_role("button", name="Next").click()
    expect(files).to_contain_text("201 to 252 of 252 are shown")
    turn_to(page, "Details").go_back()
    expect(files).to_be_visible()

    tab.go("#/nothing")
    tab.go(f"#/jobs/{job['id']}?tab=details")
    expect(log).to_contain_text("300")  # it arrives while it is hidden
    turn_to(page, "Overview")
    page.wait_for_function("log => log.scrollHeight - log.scrollTop - log.clientHeight < 2", arg=log.element_handle())


@pytest.mark.campaign("variants")
def test_page_of_a_job_with_a_final_exit_code_names_it_once(tab: Watched, node: NodeProcess) -> None:
    job = node.submit(command=["sh", "-c", "exit 7"], no_retry_exit_codes=[7])
    node.wait_for(job, "failed")
    error = tab.go(f"#/jobs/{job}").get_by_role("region", name="Error")
    expect(error).to_have_text(re.compile(r"^exit code 7 \([^()]+\)$"))


def test_page_of_a_failed_job_leads_with_the_cause(tab: Watched, node: NodeProcess) -> None:
    job = node.submit(command=["python3", "-c", "int('x')"], max_attempts=1)
    node.wait_for(job, "failed")
    error = tab.go(f"#/jobs/{job}").get_by_role("region", name="Error")
    expect(error.locator("strong")).to_contain_text("exit code 1: ValueError: invalid literal")
    expect(error.get_by_text("Traceback")).to_be_hidden()
    error.get_by_text("Full error").click()
    expect(error.get_by_text("Traceback")).to_be_visible()


@pytest.mark.campaign("variants")
def test_recovered_job_shows_its_log_and_no_error_even_after_it_is_cancelled(
    tab: Watched, node: NodeProcess, tmp_path: Path
) -> None:
    script = f"mkdir {tmp_path}/once && exit 3; seq 99; seq 99 >&2; exec sleep 600"
    job = node.submit(command=["sh", "-c", script], name="recovers", retry_backoff_seconds=0)
    try:
        page = tab.go(f"#/jobs/{job}")
        expect(page.locator(".standing")).to_contain_text("attempt 2")
        logs = page.locator(".log")
        expect(logs).to_contain_text(["98\n99"] * 2)
        expect(page.locator(".note.bad:visible")).to_have_count(0)
        for log in logs.all():
            assert log.evaluate("log => log.clientHeight") > 200
            expect(log).to_be_in_viewport(ratio=0.99)
    finally:
        node.request("POST", f"/jobs/{job}/cancel")
    later(tab, 60)
    expect(page.locator(".job-head .note:visible")).to_have_text(["Cancelled by a user."])
    expect(tab.go("#/jobs?q=recovers").locator("td.what")).to_have_text("cancelled by a user")


@pytest.mark.campaign("variants")
def test_every_page_leads_with_the_validation_loss(tab: Watched, node: NodeProcess) -> None:
    report = '{"step": %s, "entropy": %s, "loss": %s, "eval_loss": %s}\\n'
    script = f"printf '{report}' 1 9 8 7 2 6 5 4 > $P2P_JOB_DIR/reports.jsonl"
    job = node.submit(command=["sh", "-c", script], name="tuned")
    node.wait_for(job, "completed")
    for where in (f"#/jobs/{job}", f"#/compare?jobs={job}"):
        expect(tab.go(where).locator("figure .title")).to_have_text(["eval_loss", "loss", "entropy"])
    expect(tab.page.locator(".results th.n").first).to_contain_text("eval_loss")
    expect(tab.go("#/jobs?q=tuned").locator("td.metric")).to_have_text("eval_loss 4")
    expect(tab.go("#/").get_by_role("listitem").filter(has_text="tuned")).to_contain_text("eval_loss4")
