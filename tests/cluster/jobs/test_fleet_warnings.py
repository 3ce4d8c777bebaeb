"""The jobs of a jobs.yaml have a warning only if something is lost. The programs write what KataGo's do."""

import re

import pytest
import yaml

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.warned_jobs import warned

PROGRAMS = {
    "play": """
        mkdir -p games/random/tdata games/random/sgfs
        echo $P2P_JOB_ID > games/random/tdata/$P2P_JOB_ID.npz; echo '(;)' > games/random/sgfs/a.sgfs
        truncate -s 6M selfplay.log""",
    "train": """
        mkdir -p shuffled run net/$P2P_JOB_ID; ls games > shuffled/data0.npz; echo 1 > games/summary.npz
        echo 1 > run/checkpoint.ckpt; echo $P2P_JOB_ID > net/$P2P_JOB_ID/model.bin""",
    "gate": """
        mkdir sgfs rejected; echo '(;)' > sgfs/a.sgfs
        if [ -e best/net ]; then mv candidate/net/* rejected; else mv candidate/net net; fi""",
    "gauntlet": """
        echo 1 > candidate/cache.npz; echo '{"win_rate": 0.4}' > $P2P_JOB_DIR/result.json""",
    "rate": """
        mkdir sgfs; echo '(;)' > sgfs/a.sgfs; ln -s /etc/passwd latest; echo 1 > nets/unpacked.bin
        echo '{"elo": 200}' > $P2P_JOB_DIR/result.json""",
    "overwrite": """
        echo 1 > old/model.pt""",
    "slow": """
        echo 1 > scratch.npz; [ $P2P_ATTEMPT = 1 ] || { mkdir games; echo 1 > games/a.npz; exit; }
        echo ready; exec sleep infinity""",
}
HEALTHY = """
kinds:
  selfplay: {working_dir: game, command: [sh, play], inputs: {best: best@latest}, outputs: [games], publish: games,
             populate: {pending: 2, total: 6}}
  training: {working_dir: game, command: [sh, train], inputs: {games: games@last4, previous: net@latest},
             outputs: [net], publish: net, keep: 9, populate: {after: {games: 1}}}
  gatekeeper: {working_dir: game, command: [sh, gate], inputs: {candidate: net@latest, best: best@latest},
               outputs: [net], publish: best, publish_if: has_outputs, keep: 9, populate: {after: {net: 1}}}
  gauntlet: {working_dir: game, command: [sh, gauntlet], inputs: {candidate: net@latest}, outputs: [net],
             publish: champion, publish_if: {win_rate: 0.55}, keep: 9, populate: {after: {net: 1}}}
  tournament: {working_dir: game, command: [sh, rate], inputs: {nets: best@last9}, populate: {after: {best: 1}}}
  step: {working_dir: game, command: [sh, play], outputs: [games]}
loops:
  main: {until: {iteration: 1}, jobs: [{kind: step}]}
"""
LOSSES = """
kinds:
  misspelled: {working_dir: game, command: [sh, play], outputs: [gmes], populate: {pending: 1, total: 1}}
  in-place: {working_dir: game, command: [sh, overwrite], inputs: {old: start@latest},
             populate: {pending: 1, total: 1}}
  too-slow: {command: [sleep, infinity], timeout_seconds: 0.1, max_attempts: 1, populate: {pending: 1, total: 1}}
  undeclared: {working_dir: game, command: [sh, -c, 'echo 1 > model.pt']}
  first: {command: [sh, -c, 'echo 1 > $P2P_OUTPUT_DIR/a'], publish: start}
loops:
  forgets: {until: {iteration: 1}, jobs: [{kind: undeclared}]}
"""
PREEMPTED = """
kinds:
  player: {working_dir: game, command: [sh, slow], outputs: [games], requires: {cpus: 4}, priority: 10,
           populate: {pending: 1, total: 1}}
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("fleet")
    (folder / "jobs.yaml").write_text("kinds: {}")
    (folder / "resources.json").write_text('{"cpus": 4, "memory_mb": 8000, "gpus": []}')
    flags = ["--jobs-file", str(folder / "jobs.yaml"), "--resources", str(folder / "resources.json")]
    with NodeProcess(folder, flags, {"populator": {"interval_seconds": 0.2}}) as node:
        yield node


@pytest.fixture
def apply(node, tmp_path):
    (tmp_path / "game").mkdir()
    for name, text in PROGRAMS.items():
        (tmp_path / "game" / name).write_text(f"set -e; sleep 0.02{text}\n")  # file times advance in ticks

    def apply(text):
        (tmp_path / "jobs.yaml").write_text(text)
        done = p2pctl("jobs", "apply", "jobs.yaml", via=node, cwd=tmp_path)
        assert done.code == DONE, done.err

    return apply


def first(node, kind, state="completed"):
    """The record of a kind's first job, once it has that state."""
    job = wait_until(lambda: node.request("GET", f"/jobs?kind={kind}")[1]["jobs"])[-1]
    record = node.wait_for(job["id"], state, "failed")
    assert record["state"] == state, record["error"]
    return node.job(job["id"])


def codes(job):
    return [warning["code"] for warning in job["warning_details"]]


def test_no_job_of_a_healthy_fleet_has_a_warning(node, apply):
    apply(HEALTHY)
    kinds = list(yaml.safe_load(HEALTHY)["kinds"])
    for kind in kinds:
        first(node, kind)
    assert p2pctl("submit", "--wait", "--kind", "selfplay", via=node).code == DONE  # so that a second candidate exists

    def lost_gates():
        return [job for job in node.request("GET", "/jobs?kind=gatekeeper")[1]["jobs"] if "not_published" in job]

    wait_until(lost_gates)
    jobs = [node.job(job["id"]) for job in node.request("GET", "/jobs?limit=100")[1]["jobs"] if job["kind"] in kinds]
    (by_hand,) = (job for job in jobs if "recurring" not in job)
    jobs.remove(by_hand)
    assert warned(jobs) == {}
    assert {job["error"] for job in jobs} == {None}
    assert codes(by_hand) == ["files_not_kept"] and "submit with --output selfplay.log" in by_hand["warnings"][0]

    lost = first(node, "gauntlet")["id"]
    assert "champion was not published, because win_rate is 0.4, below 0.55" in p2pctl("job", lost, via=node).out
    assert "warning_codes" not in node.request("GET", f"/results?jobs={lost}")[1]["runs"][0]


@pytest.mark.campaign("variants")
def test_losses_are_shown_with_advice_that_jobs_yaml_accepts(node, apply):
    apply(LOSSES)
    assert "did not write a declared output: 'gmes'" in first(node, "misspelled", "failed")["error"]
    assert codes(first(node, "in-place")) == ["files_not_kept"]
    assert first(node, "too-slow", "failed")["next_step"] == "run it again with a longer `timeout_seconds`"

    (warning,) = first(node, "undeclared")["warnings"]
    (advice,) = re.findall(r"set `(.*?)` in jobs.yaml", warning)
    apply(LOSSES.replace("> model.pt']}", f"> model.pt'], {advice}}}"))
    wait_until(lambda: node.request("GET", "/files/loops/forgets")[0] == 200)


@pytest.mark.campaign("variants")
def test_preempted_player_has_no_warning(node, apply):
    apply(PREEMPTED)
    player = first(node, "player", "running")["id"]
    wait_until(lambda: "ready" in p2pctl("logs", player, via=node).out)
    urgent = node.submit(command=["sleep", "infinity"], priority=100)
    node.wait_for(urgent, "running")
    assert warned([node.job(player)]) == {}
    node.request("POST", f"/jobs/{urgent}/cancel", {})
    record = node.wait_for(player, "completed", "failed")
    assert (record["state"], record["attempt"], record["warnings"]) == ("completed", 2, [])
