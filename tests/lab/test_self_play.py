"""Follows the guide to a fleet with a loop. Then changes its definition, and stages five stalls."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.checkouts import Operator
from tests.lab.lab import Lab, eventually
from tests.support.sources.documents import Page
from tests.support.warned_jobs import warned

pytestmark = pytest.mark.campaign("unattended")
TICK = """  tick: {cron: "* * * * *", job: {command: [sh, -c, 'echo $P2P_JOB_ID >> ~/ticks'], priority: 90}}\n"""
EVALUATE = "command: [python3, evaluate.py]"


@pytest.fixture(scope="module")
def after_guide() -> Iterator[Operator]:
    with Page("docs/operating/self-play.md") as page:
        (_, _, jobs), (start, apply, watch, _, _, first_model) = page.take("yaml"), page.take("bash")
    with Lab() as lab:
        operator = Operator(lab)
        lab.laptop.write({"jobs.yaml": jobs})
        for block in (start, apply, first_model, watch):
            operator.type(block)
        yield operator


def test_guide_keeps_three_checkouts_playing_with_the_newest_model(after_guide):
    operator = after_guide
    eventually(lambda: len(operator.get("/jobs?kind=training&state=completed")["jobs"]) >= 2)
    assert [model["games"] for model in operator.reports("training")][:2] == [60, 120]
    assert [game["generation"] for game in operator.reports("selfplay")][:6] == [1, 1, 1, 2, 2, 2]
    assert eventually(lambda: operator.reports("evaluation"))[0]["generation"] >= 1
    assert warned(operator.get("/jobs?state=completed")["jobs"]) == {}
    for host in operator.hosts:
        assert operator.get("/populator", host)["is_healthy"]
        assert operator.get("/nodes")["nodes"][host]["address"] == f"{operator.lab[host].address}:8770"
        operator.lab[host].run("p2p/.venv/bin/python -c 'import threadpoolctl'", code=1)


@pytest.fixture
def operator(after_guide: Operator) -> Iterator[Operator]:
    """Afterwards, the guide's files are applied again, and the fleet must return to work."""
    operator, laptop = after_guide, after_guide.lab.laptop
    eventually(lambda: len(operator.get("/status?brief=1")["voters"]) == 3)
    operator.wait_for_completion("training")
    files = {name: laptop.path(name).read_text() for name in ("jobs.yaml", "game/play.py", "game/evaluate.py")}
    files["jobs.yaml"] = files["jobs.yaml"].replace("iteration: 1000}", "iteration: 100000}")  # each takes a second
    yield operator
    laptop.write(files)
    operator.type("apply")
    operator.post("/populator/populate", force=True)
    operator.wait_for_completion("training")
    operator.wait_for_completion("evaluation")
    try:
        eventually(lambda: operator.alerts().keys() <= {"stood_still"})  # a busy machine can pause a node
    finally:
        print("afterwards:", operator.alerts())
    for host in operator.lab.machines:
        assert "node_cordoned" not in host.path("p2p/logs/coordination.log").read_text()


def test_changed_definition_survives_a_killed_leader_and_its_restart_from_the_home_folder(operator):
    def ticks() -> list[str]:
        return [job for host in operator.lab.machines for job in host.run("touch ticks; cat ticks").split()]

    operator.edit("jobs.yaml", "schedules:\n", f"schedules:\n{TICK}")
    operator.edit("jobs.yaml", "games: 20", "games: 35")
    operator.edit("game/play.py", '"first"', '"second"')
    for host in operator.lab.machines:  # a second cluster would run this schedule too
        host.write({"p2p/config/jobs.yaml": f"kinds: {{}}\nschedules:\n{TICK}"})
    operator.type("apply")
    applied, cluster = operator.newest_number(), operator.get("/status?brief=1")["cluster_id"]
    eventually(ticks)

    leader = operator.leader()
    operator.kill(leader, "KILL")
    operator.wait_for_completion("selfplay", next(host for host in operator.hosts if host != leader))
    operator.start_from_home(leader)
    assert operator.get("/status?brief=1", leader)["cluster_id"] == cluster
    eventually(lambda: len(operator.get("/status?brief=1", leader)["voters"]) == 3)
    operator.post("/admin/leadership/transfer", to=leader)
    before = len(ticks())
    eventually(lambda: len(ticks()) > before)
    operator.wait_for_completion("selfplay")
    operator.wait_for_completion("evaluation")

    games = operator.reports("selfplay", after=applied)
    assert {(game["games"], game["rules"]) for game in games} == {(35, "second")}
    assert operator.reports("evaluation", after=applied)[-1]["generation"] > 1
    minutes = [operator.get(f"/jobs/{job}")["created_at"] // 60 for job in set(ticks())]
    assert len(minutes) == len(set(minutes))


def test_workers_that_claim_nothing_are_named(operator):
    for host in operator.hosts:
        operator.post(f"/nodes/{host}/cordon")
    operator.wait_for_alert("no_worker", "cordoned", *operator.hosts)
    for host in operator.hosts:
        operator.post("/daemons/worker_pull/stop", host)
        operator.post(f"/nodes/{host}/uncordon")
    operator.wait_for_alert("daemon_stopped:worker_pull", "claims no jobs", *operator.hosts)
    for host in operator.hosts:
        operator.post("/daemons/worker_pull/start", host)


def test_stuck_job_is_named(operator):
    """The restarts shorten the ten minutes for which a job may leave its GPU idle."""
    for host in operator.hosts:
        operator.type(f"ssh {host} \"sed -i 's/^{{/{{reaper: {{gpu_idle_seconds: 10}}, /' p2p/config/cluster.yaml\"")
        operator.kill(host, "TERM")
        operator.start_from_home(host)
        if host == operator.hosts[0]:
            operator.wait_for_alert("voters_differ", "reaper.gpu_idle_seconds", host)
    hangs = "command: [sleep, infinity]\n    requires: {gpus: 1}"
    operator.edit("jobs.yaml", EVALUATE, hangs)
    operator.type("apply")
    (stuck,) = eventually(lambda: operator.get("/work_queue/stuck")["jobs"])
    operator.wait_for_alert("silent_jobs", stuck["id"], stuck["worker"], "GPUs idle")
    operator.edit("jobs.yaml", hangs, EVALUATE)
    operator.type("apply")
    operator.post(f"/jobs/{stuck['id']}/cancel")


def test_error_of_jobs_that_fail_everywhere_is_named_and_no_node_is_cordoned(operator):
    operator.edit("jobs.yaml", "pending: 1, every_seconds: 30", "pending: 8")
    for program in ("game/play.py", "game/evaluate.py"):
        operator.edit(program, "weights.json", "wieghts.json")
    operator.type("apply")
    operator.wait_for_alert("kind_failing:evaluation", "FileNotFoundError", "wieghts.json")
    operator.wait_for_alert("loop_failing:main", "wieghts.json")


def test_stopped_populator_is_named(operator):
    leader = operator.leader()
    operator.post("/daemons/queue_populator/stop", leader)
    operator.wait_for_alert("populator_stalled", leader, "stopped", "queue_populator")
    operator.post("/daemons/queue_populator/start", leader)


def test_wrong_configuration_is_named(operator):
    file = operator.lab["box-2"].path("p2p/config/jobs.yaml")
    original = file.read_text()
    file.write_text("kinds: {selfplay: {command: [play, --faster]}}\n")
    operator.wait_for_alert("jobs_file_differs", "box-2")
    file.write_text(original)

    operator.edit("jobs.yaml", f"{EVALUATE}\n    inputs: [model]", f"{EVALUATE}\n    inputs: [modle]")
    assert "nothing publishes 'modle'" in operator.type("apply || true")

    too_large = "inputs: [model]\n    requires: {gpus: 8}"
    operator.edit("jobs.yaml", "inputs: [modle]", too_large)
    operator.type("apply")
    operator.wait_for_alert("fits_nowhere", "needs 8 GPUs")
    operator.edit("jobs.yaml", too_large, "inputs: [model]")
    operator.type("apply")  # replaces the job that fits nowhere
