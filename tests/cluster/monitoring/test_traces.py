"""Job traces as a collector receives them from a real node (docs/operating/monitoring.md). `test_monitoring` checks
that a job still has one trace after a leader change."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from config.settings import TracingSettings
from coordination.events import Event, EventType
from coordination.reads import trace
from p2p.monitoring.tracing import TraceExporter
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.servers.collector import Collector, Received
from tests.support.sources.documents import Page, run

INSTALL = "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http"
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    made = Collector()
    yield made
    made.close()


@pytest.fixture(scope="module")
def page() -> Page:
    return Page("docs/operating/monitoring.md")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, collector: Collector, page: Page) -> Iterator[NodeProcess]:
    """A node with the guide's settings."""
    [settings] = map(yaml.safe_load, page.take("yaml"))
    settings["tracing"]["otlp_endpoint"] = collector.url
    with NodeProcess(tmp_path_factory.mktemp("traces"), ["--no-populate"], settings) as made:
        yield made


def whole(collector: Collector, job: str) -> list[Received]:
    found = wait_until(lambda: collector.of_job(job))
    assert isinstance(found, list)
    return found


def tree(spans: list[Received]) -> dict[str, str]:
    """Map each span's name to its parent's name."""
    names = {span.id: span.name for span in spans}
    return {span.name: names.get(span.parent, span.parent) for span in spans}


def test_all_attempts_of_a_job_are_in_one_trace(node: NodeProcess, collector: Collector) -> None:
    job = node.submit(
        command=["/bin/sh", "-c", 'echo "$TRACEPARENT"; test "$P2P_ATTEMPT" = 2'],
        env={"PASSWORD": "hunter2"},
        retry_backoff_seconds=0.2,
        name="the example",
    )
    node.wait_for(job, "completed")
    spans = whole(collector, job)
    assert tree(spans) == {
        "job command": "",
        "submit": "job command",
        "queue": "job command",
        "attempt 1": "job command",
        "start": "attempt 2",
        "run": "attempt 2",
        "waiting": "job command",
        "attempt 2": "job command",
    }
    assert len(spans) == 11, "two attempts of three spans, two queues, a wait, the submit and the job"
    by_name = {span.name: span for span in spans}
    root, failed, second = by_name["job command"], by_name["attempt 1"], by_name["attempt 2"]
    assert {span.trace for span in spans} == {root.trace}
    assert all(root.begin <= span.begin <= span.end <= root.end for span in spans)
    assert (failed.error, failed.attributes["p2p.outcome"]) == ("exit", "retry: exit")
    assert (second.error, second.attributes["p2p.outcome"], second.attributes["p2p.worker"]) == (
        None,
        "completed",
        "n1",
    )
    assert root.attributes["p2p.job.name"] == "the example"
    assert (root.attributes["p2p.job.attempts"], root.attributes["p2p.job.state"], root.error) == (2, "completed", None)
    record = node.job(job)
    assert root.end == pytest.approx(record["finished_at"], abs=0.002)
    story = [(row["state"], row["at"]) for row in record["history"]]
    steps = [(span.name, span.begin) for span in spans if span.name in ("queue", "waiting", "run")]
    assert [at for _, at in steps] == pytest.approx(
        [at for state, at in story if state in ("pending", "waiting", "running")], abs=0.002
    )
    text = str(collector.spans)
    assert "hunter2" not in text and "/bin/sh" not in text

    said = [node.request("GET", f"/jobs/{job}/logs?attempt={n}")[1].strip() for n in (1, 2)]
    runs = [span for span in spans if span.name == "run"]
    assert said == [f"00-{root.trace}-{run.id}-01" for run in runs], "the process continues its attempt's run"


@pytest.mark.parametrize("way", ["header", "env"])
def test_trace_of_the_caller_is_continued(node: NodeProcess, collector: Collector, way: str) -> None:
    parent = PARENT.replace("0af7", {"header": "1111", "env": "2222"}[way])
    body: dict[str, Any] = {"command": ["/bin/sh", "-c", 'echo "$TRACEPARENT"; exit 3'], "max_attempts": 1}
    headers = {"traceparent": parent}
    if way == "env":
        headers["traceparent"] = parent.replace("b7ad", "0000")
        body["env"] = {"TRACEPARENT": parent}
    status, answer = node.request("POST", "/jobs", body, headers=headers)
    assert status == 201, answer
    job = answer["id"]
    node.wait_for(job, "failed")
    spans = whole(collector, job)
    assert {span.trace for span in spans} == {parent[3:35]}
    root = spans[0]
    assert (root.name, root.parent, root.error) == ("job command", parent[36:52], "exit")
    assert root.attributes["process.exit.code"] == 3
    (run,) = [span for span in spans if span.name == "run"]
    assert node.request("GET", f"/jobs/{job}/logs")[1].strip() == f"00-{parent[3:35]}-{run.id}-01"


def test_unsampled_trace_is_not_exported(node: NodeProcess, collector: Collector) -> None:
    jobs = []
    for header in (PARENT[:-2] + "00", "00-xyz"):  # the second is invalid, so its job gets a new trace
        status, answer = node.request("POST", "/jobs", {"command": ["true"]}, headers={"traceparent": header})
        assert status == 201, answer
        node.wait_for(answer["id"], "completed")
        jobs.append(answer["id"])
    assert {span.trace for span in whole(collector, jobs[1])} == {trace.context_of(jobs[1], {}).trace}
    assert collector.of_job(jobs[0]) == []


def test_hanging_or_failing_collector_blocks_no_job(node: NodeProcess, collector: Collector) -> None:
    before, asked = node.status()["traces"], collector.requests
    collector.go_on.clear()
    collector.status = 503
    first = node.submit(command=["true"])
    node.wait_for(first, "completed")
    wait_until(lambda: collector.requests > asked)
    second = node.submit(command=["true"])
    node.wait_for(second, "completed")  # while the collector hangs
    collector.go_on.set()
    wait_until(lambda: "traces do not reach 127.0.0.1" in node.log_text)
    collector.status = 200
    last = node.submit(command=["true"])
    node.wait_for(last, "completed")
    whole(collector, last)
    wait_until(lambda: "traces reach 127.0.0.1 again" in node.log_text)
    assert node.log_text.count("traces do not reach") == 1
    assert "v1/traces" not in node.log_text
    told = node.status()["traces"]
    assert told["failed"] > before["failed"] and told["dropped"] == 0
    page = str(node.request("GET", "/metrics")[1])
    assert f'p2p_traces_total{{outcome="failed"}} {told["failed"]}.0' in page.splitlines()


@pytest.mark.campaign("variants")
def test_new_leader_exports_traces_that_the_old_one_may_have_missed(node: NodeProcess, collector: Collector) -> None:
    """Runs the tracer in this process, with records from a real node."""
    job = node.submit(command=["true"])
    record = node.wait_for(job, "completed")
    whole(collector, job)
    leads = threading.Event()
    settings = TracingSettings(otlp_endpoint=collector.url)
    successor = TraceExporter(settings, "heir", "1.2", leads=leads.is_set, records=lambda jobs: [record] * len(jobs))
    successor.on_events([(1, Event(EventType.WORK_COMPLETED, 1, {"job": job}))])
    successor.start()
    leads.set()
    wait_until(lambda: {span.node for span in collector.of_job(job)} == {"n1", "heir"})
    successor.stop()
    by_node = [{(s.id, s.name) for s in collector.of_job(job) if s.node == name} for name in ("n1", "heir")]
    assert by_node[0] == by_node[1], "both leaders export the same spans"


@pytest.fixture
def without_package(tmp_path: Path) -> Iterator[NodeProcess]:
    """A node that cannot import opentelemetry, as on a machine without the extra."""
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(
        "import sys\n"
        "class Hide:\n"
        "    def find_spec(self, name, path=None, target=None):\n"
        "        if name.partition('.')[0] == 'opentelemetry':\n"
        "            raise ModuleNotFoundError(name)\n"
        "sys.meta_path.insert(0, Hide())\n"
    )
    node = NodeProcess(tmp_path / "n1", ["--no-populate"])
    node.environment = {"PYTHONPATH": str(tmp_path / "site")}
    yield node
    node.destroy()


def test_enabling_traces_without_the_package_is_a_clear_error(without_package: NodeProcess) -> None:
    node = without_package
    node.settings = {"tracing": {"otlp_endpoint": "http://127.0.0.1:4318"}}
    node.start(wait=False)
    assert node.process is not None
    assert node.process.wait(HUNG) == 1
    assert INSTALL in node.log_text.splitlines()[-1]
    assert "Traceback" not in node.log_text


def test_otel_variable_without_the_package_only_logs_a_warning(
    without_package: NodeProcess,
) -> None:
    without_package.environment["OTEL_EXPORTER_OTLP_ENDPOINT"] = "http://127.0.0.1:4318"
    without_package.start()
    assert f"no traces are written: {INSTALL}" in without_package.log_text


SUBMIT_IN_TRACE = f"""
curl -fsS "$P2P_URL/jobs" -H 'Content-Type: application/json' -H 'traceparent: {PARENT}' -d '{{"command": ["true"]}}'
"""
OWN_SPAN = """
import os
from opentelemetry import trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

parent = TraceContextTextMapPropagator().extract({"traceparent": os.environ["TRACEPARENT"]})
with trace.get_tracer("train").start_as_current_span("epoch", context=parent):
    print(format(trace.get_current_span().get_span_context().trace_id, "032x"))
"""


def test_trace_context_is_propagated_as_the_guide_says(
    node: NodeProcess, tmp_path: Path, collector: Collector, page: Page
) -> None:
    install = page.take("bash")[-1]  # test_docs_pages runs the other blocks
    assert install == f"{INSTALL}\n"  # already installed
    job = json.loads(run(SUBMIT_IN_TRACE, tmp_path, P2P_URL=node.url).splitlines()[0])["id"]
    continued = subprocess.run(
        [sys.executable, "-c", OWN_SPAN], env={**os.environ, "TRACEPARENT": PARENT}, capture_output=True, text=True
    )
    assert continued.stdout.strip() == PARENT[3:35], continued.stderr
    node.wait_for(job, "completed")
    assert whole(collector, job)[0].parent == PARENT[36:52]
