"""What a node opens to confined jobs, and what it reports."""

from __future__ import annotations

import secrets
import socket
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from config.settings import WorkerSettings
from coordination.jobs.features import CLOSED_HOST, CONFINE, OPEN_HOST
from coordination.scheduling.trust import Trust
from p2p.cli.doctor import judge_work, reading
from p2p.cli.doctor.facts import ConfinementFacts
from p2p.monitoring.alerting.detectors.odd_nodes import open_hosts
from p2p.worker.confinement import gaps, homes
from p2p.worker.confinement.host import ConfinementSupport
from p2p.worker.lifecycle.starting import AttemptStarter
from p2p.worker.outputs import denials
from p2p.worker.to_leader.confinement_watch import ConfinementWatch


def test_members_can_read_no_folder_that_an_admin_has_not_shared():
    assert WorkerSettings().shared_paths == ()


def test_shared_path_never_opens_the_nodes_data_home_or_code(new_worker, monkeypatch):
    top = new_worker.top
    for name in ("home/sets", "node/other", "sets"):
        (top / name).mkdir(parents=True)
    (top / "sets/inner").symlink_to(top / "home")  # as a job could leave it
    monkeypatch.setenv("HOME", str(top / "home"))
    shared = [f"{top}:rw", f"{top}/sets/inner/sets", f"{sys.prefix}:rw"]
    worker = new_worker(shared_paths=shared)
    reach = worker.job().reach
    assert reach.allows(f"{top}/sets/a", writing=True) and reach.allows(f"{top}/node/other/a", writing=True)
    for closed in ("node/data/raft.db", "node/data/jobs/other.1", "node/data/homes/bob", "home/.ssh", "home/sets"):
        assert not reach.allows(f"{top}/{closed}"), closed
    assert not reach.allows(f"{Path(sys.prefix).resolve()}/bin/python", writing=True)
    assert ["only in part" in problem for problem in worker.site.paths.problems] == [True, False]


@pytest.mark.parametrize("path", ["/dev/shm", "/dev/null", "/proc/sys"])
def test_shared_path_of_the_kernel_is_ignored_without_blaming_the_nodes_files(new_worker, path):
    found = new_worker(shared_paths=[f"{path}:rw"]).site.paths
    assert path not in (*found.read, *found.write)
    (problem,) = found.problems
    assert f"{path}, which is ignored, because nothing below /proc, /sys or /dev can be shared" in problem


def test_confined_job_inherits_settings_of_software_but_no_credential(new_worker, monkeypatch):
    kept = {"NCCL_DEBUG": "WARN", "https_proxy": "http://proxy.example:3128"}
    withheld = dict.fromkeys(("AWS_ACCESS_KEY_ID", "DATABASE_URL", "SSH_AUTH_SOCK", "UV_PUBLISH_TOKEN"), "made-up")
    withheld["PIP_INDEX_URL"] = "https://ann:made-up@index.example/simple"
    for name, value in (kept | withheld).items():
        monkeypatch.setenv(name, value)
    worker = new_worker()
    confined, plain = (
        worker.specs.environment_of(worker.job(confined=is_confined), "/") for is_confined in (True, False)
    )
    assert kept.items() <= confined.items() and not withheld.keys() & confined.keys()
    assert withheld.items() <= plain.items()
    assert confined["HOME"] == f"{worker.data}/homes/ann"
    assert any("PIP_INDEX_URL" in problem for problem in worker.site.problems())


def test_way_out_is_reported_only_while_it_exists_and_a_job_could_reach_it(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(gaps, "_SOCKETS", {"systemd": ("bus",)})
    monkeypatch.setattr(gaps, "_ABSTRACT_SOCKETS", {"X11": b" @" + (name := secrets.token_hex(8).encode())})
    assert gaps.ways_out(ConfinementSupport(4), None) == []
    with socket.create_server("bus", family=socket.AF_UNIX), socket.create_server(b"\0" + name, family=socket.AF_UNIX):
        found = [
            gaps.ways_out(support, None)
            for support in (
                ConfinementSupport(4),
                ConfinementSupport(4, True),
                ConfinementSupport(6),
                ConfinementSupport(6, True),
                ConfinementSupport(9),
            )
        ]
    assert found == [["systemd", "X11"], ["X11"], ["systemd"], [], []]


def test_alert_names_the_nodes_with_a_way_out_whose_risk_no_admin_has_accepted():
    reports = {"open": ["systemd"], "accepted": ["X11"], "closed": [], "forged": "systemd"}
    trust = Trust(confined_users=frozenset({"ann"}), allowed=frozenset({"accepted"}))
    capacity = SimpleNamespace(pool="", free=SimpleNamespace(features={CLOSED_HOST}))
    rounds = SimpleNamespace(trust=trust, capacities=dict.fromkeys(reports, capacity))
    leader = SimpleNamespace(rounds=rounds, is_present=bool)
    (said,) = open_hosts(leader, lambda node: {"confinement": {"ways_out": reports[node]}}).values()
    assert said.startswith("on open, a member's job can leave its confinement through systemd,")


def test_node_with_its_data_in_shared_memory_does_not_confine(new_worker, monkeypatch):
    monkeypatch.setattr("p2p.worker.confinement.site.SHARED_MEMORY", str(new_worker.top))
    assert "which jobs need" in new_worker().site.obstacle


def test_node_with_an_obstacle_neither_advertises_confinement_nor_starts_a_confined_job(new_worker):
    worker, failed = new_worker(), []
    worker.site.obstacle = ""
    watch = ConfinementWatch(worker.site, lambda: None)
    assert CONFINE in watch.node_features()
    worker.site.obstacle = "an obstacle"
    assert not watch.node_features()
    stopper = SimpleNamespace(end_unstarted=lambda job, _, error: failed.append(error))
    starter = SimpleNamespace(_confinement=watch, _stopper=stopper)
    jobs = [worker.job(), worker.job(confined=False)]
    assert AttemptStarter._without_unconfinable(starter, jobs) == jobs[1:]
    assert failed == ["its node cannot confine it: an obstacle"]


@pytest.mark.parametrize(
    ("found", "is_open"),
    [(ConfinementSupport(4), True), (ConfinementSupport(4, True), False), (ConfinementSupport(9), False)],
)
def test_host_is_open_by_its_trial_although_no_known_socket_exists(new_worker, monkeypatch, found, is_open):
    monkeypatch.setattr(gaps, "_SOCKETS", {})
    site = new_worker().site
    site.host = found
    site.refresh()
    watch = ConfinementWatch(site, lambda: None)
    assert watch.report()["open"] == is_open
    assert watch.node_features() == {CONFINE, OPEN_HOST if is_open else CLOSED_HOST}


def test_doctor_prints_what_stays_open_on_each_host(new_worker):
    site, members = new_worker().site, []
    for name, found in (
        ("a", ConfinementSupport(4, True)),
        ("b", ConfinementSupport(4, True)),
        ("c", ConfinementSupport(problem="it is old")),
    ):
        site.host = found
        site.refresh()
        report = ConfinementWatch(site, lambda: None).report()
        members.append(reading._member(name, {"state": "alive", "resources": {"confinement": report}}, {}))
    facts = SimpleNamespace(confinement=ConfinementFacts(is_on=True, members=1), members=members)
    said = [finding.says for finding in judge_work.confining_hosts(facts)]
    assert "on c, it cannot confine jobs: it is old" in said
    assert any(
        line.startswith("on a") and "b, a member's job can kill other jobs and the node" in line for line in said
    )


def test_cache_of_a_user_is_deleted_only_without_jobs_and_never_through_a_link(tmp_path):
    for folder in ("homes/ann/.cache", "homes/bob", "private"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "file").write_text("x")
    (tmp_path / "homes/bob/.cache").symlink_to(tmp_path / "private")
    in_use = {str(tmp_path / "homes/ann")}
    (cache,) = homes.caches(tmp_path / "homes", lambda: in_use)
    assert (cache.size.bytes, cache.delete()) == (1, False)
    in_use.clear()
    assert cache.delete()
    assert sorted(file.parent.name for file in tmp_path.rglob("file")) == ["bob", "private"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("PermissionError: [Errno 13] Permission denied: '/srv/a b'", "'/srv/a b' is outside"),
        ("cat: /etc/passwd/../../srv/x: Permission denied", "'/srv/x' is outside"),
        ("error: failed to create `/usr/lib/x`: Permission denied (os error 13)", "is installed software"),
        ("/usr/bin/env: can't open file '/srv/train.py': [Errno 13] Permission denied", "'/srv/train.py' is outside"),
        ("PermissionError: [Errno 13] Permission denied: '/tmp/new'", "use $TMPDIR"),
        ("sh: 1: cannot open /proc/1/environ: Permission denied", "'/proc/1/environ' is closed"),
        ('sudo: The "no new privileges" flag is set', "cannot use sudo"),
        ("sh: 1: ./train.sh: Permission denied", ""),
        ("git@example.org: Permission denied (publickey), see https://example.org/help", ""),
    ],
)
def test_failure_names_the_denied_path(new_worker, line, expected):
    said = denials.explain(new_worker().job(), f"exit code 1: {line}")
    assert expected in said if expected else not said
    assert ("work.shared_paths" in said) == ("outside" in said)


@pytest.mark.parametrize("line", ["bash: train.sh: Permission denied", "cannot write slurm-4.out: Permission denied"])
def test_failure_in_a_closed_directory_advises_an_upload(new_worker, line):
    said = denials.explain(new_worker().job(cwd="/srv"), f"exit code 1: {line}")
    assert "'/srv' is outside" in said and "--working-dir ." in said
