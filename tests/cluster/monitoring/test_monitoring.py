"""Monitoring a cluster through any node: status endpoints, events, metrics, alerts and traces.

The cluster uses TLS and a token. Its worker has no replica of the queue and accepts no incoming connections. The last
test kills leaders.
"""

from __future__ import annotations

import json
import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from coordination.jobs.states import JobState
from p2p.monitoring.prometheus.catalogue import CATALOGUE, FAMILIES, ReportedBy
from tests.cluster.channel import Channel, kept, no_secret
from tests.cluster.samples import Samples, names, never_down, of, promtool_is_content, samples
from tests.cluster.streams import LIFE, streaming
from tests.support.certificates import Authority
from tests.support.described import Described
from tests.support.nodes import QUICK, ROOT, ClusterProcesses, NodeProcess, wait_until
from tests.support.servers.collector import Collector
from tests.support.sources.monitoring import dashboard_queries, metrics_in, recorded, rule_queries

TOKEN = "a-token-that-only-the-tests-may-have"
VOTERS = ("n1", "n2", "n3")


def sh(script: str, **more: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], "requires": {"cpus": 0}, **more}


class RetryingChecker(Described):
    """Checks any node's responses against the schema. Like a real client, it retries while there is no leader."""

    def of(self, node: NodeProcess, method: str, path: str, body: Any = None) -> Any:
        status, headers, told = wait_until(
            lambda: (answer := node.exchange(method, path, body))[0] not in (503, 504) and answer
        )
        assert status == 200, (node, path, told)
        self.check(method, self._template(method, path.partition("?")[0]), status, headers, told)
        return told


class Watched(ClusterProcesses):
    """Three voters that run no jobs, and a worker `w` with two recorded GPUs and permanently low disk space. Alerts go
    to a mock channel and traces to a mock collector."""

    checker: RetryingChecker  # set after the cluster starts

    def __init__(self, folder: Path) -> None:
        self.ours, self.channel, self.collector = Authority(folder / "ours"), Channel(), Collector()
        token = folder / "token"
        token.write_text(TOKEN)
        token.chmod(0o600)
        settings = {
            **QUICK,
            "health": {"interval_seconds": 0.5},
            "alerts": {"webhook_file": self.channel.file(folder), "calm_seconds": 0.5, "no_leader_seconds": 2},
            "tracing": {"otlp_endpoint": self.collector.url},
        }
        shared = ("--no-populate", "--host", "127.0.0.1", "--auth-token-file", str(token))
        node_flags = {name: ("--no-worker", *self.ours.flags(name)) for name in VOTERS}
        super().__init__(folder, flags=shared, settings=settings, each=node_flags)
        shutil.copy(ROOT / "tests/data/nvml/two_h100.json", folder / "recording.json")
        offer = {"cpus": 8, "memory_mb": 8_000, "fixture": str(folder / "recording.json")}
        (folder / "resources.yaml").write_text(yaml.safe_dump(offer))
        self.make(
            *("w", "--no-voter", "--advertise", "none", "--resources", str(folder / "resources.yaml")),
            *("--peers", self.peers(), *self.ours.flags("w")),
            settings={**settings, "queue": {"min_free_disk_mb": 10**9}},
        )
        for node in self.all:
            node.token, node.tls = TOKEN, ssl.create_default_context(cafile=str(self.ours.ca))

    def destroy(self) -> None:
        self.collector.close()
        super().destroy()
        self.channel.close()

    def ask(self, node: NodeProcess, method: str, path: str, body: Any = None) -> Any:
        """Send a request and check the response against the schema."""
        return self.checker.of(node, method, path, body)

    def of_each(self, path: str) -> dict[str, Any]:
        """Send the same request to every node."""
        return {name: self.ask(node, "GET", path) for name, node in self.nodes.items()}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    with Watched(tmp_path_factory.mktemp("faces")) as made:
        made.start(voters=3)
        made.checker = RetryingChecker(made["n1"])
        yield made


# -- status endpoints --------------------------------------------------------------------------------------------------


def test_the_queue_is_the_same_through_any_node(cluster: Watched) -> None:
    w = cluster["w"]
    assert w.status()["role"] == "worker"
    done, failed = w.submit(**sh("echo Grüße", name="Wörter")), w.submit(**sh("exit 3", max_attempts=1))
    assert [w.wait_for(job, "completed", "failed")["state"] for job in (done, failed)] == ["completed", "failed"]
    for name, told in cluster.of_each("/work_queue/history?minutes=60").items():
        ends = {what: sum(counts) for what, counts in told["total"].items()}
        assert ends == {"submitted": 2, "completed": 1, "failed": 1, "cancelled": 0, "retried": 0}, name
    for path in ("/jobs?q=w%C3%B6rter", "/jobs?q=gr%C3%BC%C3%9Fe&state=completed"):
        assert {name: [job["id"] for job in told["jobs"]] for name, told in cluster.of_each(path).items()} == {
            name: [done] for name in cluster.nodes
        }
    assert set(cluster.of_each(f"/jobs/{done}/logs").values()) == {"Grüße\n"}
    assert {tuple(sorted(told["nodes"])) for told in cluster.of_each("/nodes").values()} == {("n1", "n2", "n3", "w")}


def test_node_without_an_address_is_reachable_through_any_other(cluster: Watched) -> None:
    w = cluster["w"]
    for node in cluster.all:  # the other nodes learn of its tunnel shortly after it joins
        told = wait_until(lambda node=node: (t := cluster.ask(node, "GET", "/nodes/w/history"))["at"] and t)
        assert told["node"] == "w" and len(told["gpus"]) == 2
    before = cluster.ask(w, "GET", "/daemons")["node_history"]["restarts"]
    assert cluster.ask(cluster["n2"], "POST", "/daemons/node_history/restart?node=w")["state"] == "running"
    assert cluster.ask(cluster["n3"], "GET", "/daemons?node=w")["node_history"]["restarts"] == before + 1


def test_alert_on_one_node_is_listed_by_every_node(cluster: Watched) -> None:
    def told(node: NodeProcess) -> bool:
        page = cluster.ask(node, "GET", "/alerts")
        rows = {(row["node"], row["alert"]) for row in page["alerts"] if row["alert"] != "no_leader"}
        return not page["unreachable"] and rows == {("w", "disk_low")}

    for node in cluster.all:
        wait_until(lambda node=node: told(node))
        wait_until(lambda node=node: cluster.ask(node, "GET", "/nodes")["nodes"]["w"]["alerts"] == 1)
    assert cluster.ask(cluster["n1"], "GET", "/alerts?here=1")["alerts"] == []


def test_voter_and_leader_changes_match_the_schema(cluster: Watched) -> None:
    leader, other = cluster.leader(), cluster.followers()[0]
    name = {"node": other.node_id}
    assert cluster.ask(leader, "POST", "/admin/voters/remove", name)["voters"]
    assert cluster.ask(leader, "POST", "/admin/voters/add", name)["voters"]
    assert cluster.ask(leader, "POST", "/admin/leadership/transfer", {"to": other.node_id})["leader"] == other.node_id
    # 503 until the new leader has taken over.
    assert wait_until(lambda: cluster.ask(other, "POST", "/admin/election/start").get("term")) > 1
    cluster.wait_voters(3)


# -- events ------------------------------------------------------------------------------------------------------------


def test_events_are_complete_on_a_node_without_a_replica(cluster: Watched) -> None:
    w = cluster["w"]
    with streaming(cluster["n1"], "/events") as there, streaming(w, "/events") as here:
        jobs = [cluster["n3"].submit(**sh("true")) for _ in range(5)]
        there.until_ended(*jobs)
        here.until_ended(*jobs)
    assert [here.of(job) for job in jobs] == [LIFE] * 5
    of_jobs = [[event for event in stream.events if event.get("job") in jobs] for stream in (there, here)]
    assert of_jobs[0] == of_jobs[1]
    assert here.numbers == list(range(here.numbers[0], here.numbers[0] + len(here.numbers)))
    missed = w.submit(**sh("true"))
    w.wait_for(missed, "completed")
    with streaming(w, f"/events?after={here.numbers[-1]}") as again:
        again.until_ended(missed)
    assert again.of(missed) == LIFE and again.of(jobs[0]) == [] and again.numbers[0] == here.numbers[-1] + 1


# -- metrics -----------------------------------------------------------------------------------------------------------


def test_every_metric_is_exported_by_the_nodes_that_the_catalogue_names(cluster: Watched) -> None:
    """The alert rules and the dashboard query only metrics that exist."""
    queued = cluster["w"].submit(**sh("true", requires={"cpus": 4_000}))  # stays pending, so it has an age
    seldom = {"p2p_journal_snapshot_timestamp_seconds", "p2p_journal_snapshot_bytes"}  # no snapshot exists yet
    seldom |= {name for name in CATALOGUE if name.startswith("p2p_pool_")}  # see test_costs.py
    seldom.add("p2p_job_time_seconds")  # no job has a timeline; see test_not_resumed.py
    pages: dict[str, Samples] = {}

    def steady() -> bool:
        leader = cluster.wait_voters(3)
        pages.update({name: samples(node) for name, node in cluster.nodes.items()})
        leads = [name for name, told in pages.items() if of(told, "p2p_is_leader")]
        know_it = all("p2p_oldest_pending_job_age_seconds" in names(pages[name]) for name in VOTERS)
        has_looked = {"p2p_stuck_jobs", "p2p_file_versions_short"}
        return leads == [leader.node_id] and know_it and has_looked <= names(pages[leads[0]])

    wait_until(steady)
    (leader,) = [name for name, told in pages.items() if of(told, "p2p_is_leader")]
    who: dict[ReportedBy, set[str]] = {
        "node": set(pages),
        "copy": set(VOTERS),
        "voter": set(VOTERS),
        "leader": {leader},
        "worker": {"w"},
        "gpu": {"w"},
    }
    told = {name: names(page) for name, page in pages.items()}
    for family in FAMILIES:
        if family.name not in seldom:
            assert {node for node, those in told.items() if family.name in those} == who[family.teller], family.name
    others = {name for name, _ in pages["w"] if name.startswith(("process_", "python_"))}
    there = set.union({"up"}, recorded(), others, *told.values())  # Prometheus generates `up` itself
    for query in (*rule_queries(), *dashboard_queries()):
        assert metrics_in(query) <= there, query
    for name, labels in set().union(*pages.values()):
        family = CATALOGUE.get(name) or CATALOGUE.get(name.rpartition("_")[0])
        assert name in others if family is None else {label for label, _ in labels} - {"le"} == set(family.labels), name
    for name, page in pages.items():
        assert of(page, "p2p_scrape_errors_total") == 0, name
    for name in (leader, "w"):
        promtool_is_content(cluster[name])
    assert cluster["w"].request("POST", f"/jobs/{queued}/cancel")[0] == 200


def test_the_voters_agree_about_the_queue(cluster: Watched) -> None:
    queue: list[Samples] = []

    def agreed() -> bool:
        queue[:] = [
            {key: n for key, n in samples(cluster[name]).items() if key[0] in ("p2p_jobs", "p2p_job_events_total")}
            for name in VOTERS
        ]
        return queue[0] == queue[1] == queue[2]

    wait_until(agreed)
    states = {dict(labels)["state"] for name, labels in queue[0] if name == "p2p_jobs"}
    assert states == {str(state) for state in JobState}, "a state without jobs must be exported as zero"


# -- leader failures ---------------------------------------------------------------------------------------------------


@pytest.mark.campaign("variants")
def test_monitoring_continues_when_leaders_die(cluster: Watched, tmp_path: Path) -> None:
    """An alert is raised once and cleared once, a job has one trace, events have no gaps or duplicates, and counters
    never decrease. The last remaining voter raises `no_leader`."""
    channel, w, gate = cluster.channel, cluster["w"], tmp_path / "gate"
    leader = cluster.wait_voters(3)
    with streaming(w, "/events") as feed:
        job = w.submit(**sh(f'echo "$TRACEPARENT"; while [ ! -e "{gate}" ]; do sleep 0.1; done'))
        assert cluster.ask(w, "POST", "/alerts", {"name": "drill", "severity": "critical"})["raised"]
        w.wait_for(job, "running")
        wait_until(lambda: channel.told("drill") == ["raised"])
        others = [cluster[name] for name in VOTERS if cluster[name] is not leader]
        wait_until(lambda: all(kept(node).get("drill") for node in others))  # they know that it was sent
        before = {node.node_id: samples(node) for node in others}

        leader.kill()
        for node in (w, *others):
            assert "drill" in [row["alert"] for row in cluster.ask(node, "GET", "/alerts")["alerts"]], node.node_id
        successor = cluster.leader(other_than=leader)
        wait_until(lambda: "drill" in [row["alert"] for row in cluster.ask(w, "GET", "/work_queue_status")["alerts"]])
        turns = successor.status()["loops"]["HealthMonitorLoop"]["runs"]
        wait_until(lambda: successor.status()["loops"]["HealthMonitorLoop"]["runs"] >= turns + 3)
        assert channel.told("drill") == ["raised"], "the same alert is not sent again"
        cluster.ask(w, "POST", "/alerts/clear", {"name": "drill"})
        wait_until(lambda: channel.told("drill")[1:])
        for node in others:
            after = samples(node)
            never_down(before[node.node_id], after)
            assert of(after, "p2p_leader_changes_total") > of(before[node.node_id], "p2p_leader_changes_total")
            assert of(after, "p2p_journal_term") > of(before[node.node_id], "p2p_journal_term")

        gate.touch()
        w.wait_for(job, "completed")
        feed.until_ended(job)
    assert feed.of(job) == LIFE
    spans = wait_until(lambda: cluster.collector.of_job(job))
    assert sorted({(span.name, span.id) for span in spans}) == sorted({span.name: span.id for span in spans}.items())
    assert {span.name for span in spans} == {"job command", "submit", "queue", "attempt 1", "start", "run"}
    (run,) = {span.id for span in spans if span.name == "run"}
    assert cluster.ask(successor, "GET", f"/jobs/{job}/logs") == f"00-{spans[0].trace}-{run}-01\n"

    last, second = others
    second.kill()
    wait_until(lambda: "no_leader" in kept(last) and channel.told("no_leader")[-1:] == ["raised"])
    assert cluster.ask(last, "GET", "/work_queue/history?consistency=stale")["as_of"]["consistency"] == "stale"
    second.start()
    wait_until(lambda: channel.told("no_leader")[-1:] == ["cleared"])
    assert channel.told("drill") == ["raised", "cleared"]
    assert len({post["id"] for post in channel.posts}) == len(channel.posts)
    for node in cluster.all:
        no_secret(node)
        key = (cluster.ours.folder / f"{node.node_id}.key").read_text().splitlines()[1]
        assert key not in node.log_text + (json.dumps(node.status()) if node.running else "")
        assert "Traceback" not in node.log_text
