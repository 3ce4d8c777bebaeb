"""The commands treat a job with components as one job, and name its parts as ``JOB/COMPONENT``."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from p2p import Client
from tests.support import inside
from tests.support.cli import DONE, REFUSED, Said
from tests.support.nodes import NodeProcess

P2pctl = Callable[..., Said]
GAME = """\
name: game
no-cwd: true
env: {RATE: "0.1"}
components:
  learner: {command: learn, ports: 9999}
  players: {command: play, count: 3, needs: learner, follow: {models: learner}}
  judge: {command: judge, reconnects: true}
"""
# The learner exits when both players are ready for SIGTERM, on which they take their time to save.
LEARN = 'until [ -e "$MARKS/0" ] && [ -e "$MARKS/1" ]; do sleep 0.02; done; echo learned; echo "$1" > model'
PLAY = """\
trap 'sleep 0.5; echo "$P2P_ARRAY_INDEX" > games; exit' TERM
until p2pctl job "$P2P_JOB_ID" | grep -q "is running"; do :; done
echo playing; touch "$MARKS/$P2P_ARRAY_INDEX"
while :; do sleep 0.02; done
"""


def in_folder(node: NodeProcess, folder: Path) -> P2pctl:
    """Each test is another user of the shared node."""
    (project := folder / "project").mkdir()
    return partial(inside.p2pctl, via=node, cwd=project, P2P_USER=folder.name, XDG_STATE_HOME=str(folder / "state"))


@pytest.fixture
def queued(idle_node: NodeProcess, tmp_path: Path) -> tuple[P2pctl, dict[str, str]]:
    """The command, and the ids of the components of a job that never starts."""
    p2pctl = in_folder(idle_node, tmp_path)
    (tmp_path / "project/game.yaml").write_text(GAME)
    return p2pctl, idle_node.job(p2pctl("submit", "--file", "game.yaml").id)["component"]["ids"]


def test_a_component_or_a_copy_is_named_through_its_job(queued) -> None:
    p2pctl, ids = queued
    number = p2pctl("job", "game", "--json").json["number"]
    expected = {
        "last": ids["learner"],
        "game/learner": ids["learner"],
        "game/players": ids["players"],
        "players": ids["players"],
        "last/judge": ids["judge"],
        f"{number}/players.2": f"{ids['players']}.2",
        f"{ids['learner']}/judge": ids["judge"],
    }
    assert {text: p2pctl("job", text, "--json").json["id"] for text in expected} == expected
    p2pctl("logs", "game/player").refused(REFUSED, "game has no component 'player'", "learner, players, judge")
    p2pctl("logs", "gone/players").refused(REFUSED, "there is no job 'gone/players'")


def test_lists_have_one_row_and_details_have_every_component(queued) -> None:
    p2pctl, _ = queued
    _, row = p2pctl("jobs", "--mine").out.splitlines()
    assert "players: 3 " in row
    assert "the next run" in p2pctl("why", "game/players").out
    assert "game/players" in p2pctl("jobs", "--mine", "--members").out
    for verb in ("job", "why"):
        shown = p2pctl(verb, "game").out
        assert all(text in shown for text in ("learner: 1 pending", "players: 3 ", "; players.0: ", "; judge: "))


def test_rerun_and_a_printed_spec_submit_all_components_again(queued, tmp_path) -> None:
    p2pctl, ids = queued

    def specs(job: str) -> list[dict]:
        return list(p2pctl("job", job, "--spec", "--json").json["components"].values())

    before = specs(ids["learner"])
    assert before[1].items() >= {"count": 3, "needs": ["learner"], "follow": {"models": "learner"}}.items()
    (tmp_path / "project/again.yaml").write_text(p2pctl("job", "game", "--spec").out)
    assert specs(p2pctl("submit", "--file", "again.yaml").id) == before
    assert p2pctl("rerun", ids["learner"], "--name", "faster", "--env", "RATE=1", "--", "learn", "--fast").id
    assert [spec["command"] for spec in specs("faster")] == [["learn", "--fast"], ["play"], ["judge"]]
    assert [spec["env"] for spec in specs("faster")] == [{"RATE": "1"}] * 3
    assert p2pctl("job", "last/players", "--json").json["name"] == "faster/players"
    p2pctl("rerun", "faster/players").refused(REFUSED, "cannot be submitted alone")


def test_rerun_changes_a_param_that_only_another_component_uses(idle_node, tmp_path) -> None:
    p2pctl = in_folder(idle_node, tmp_path)
    parts = {"learner": {"command": "learn"}, "players": {"command": ["play", "{sims}"], "params": {"sims": 1}}}
    (tmp_path / "project/job.json").write_text(json.dumps({"no-cwd": True, "components": parts}))
    again = p2pctl("rerun", p2pctl("submit", "--file", "job.json").id, "--param", "sims=8")
    assert again.code == DONE, again.err
    assert p2pctl("job", "last/players", "--json").json["command"] == ["play", "8"]


def test_a_schedule_rejects_components(queued) -> None:
    said = queued[0]("jobs", "schedules", "put", "nightly", "--cron", "0 3 * * *", "--file", "game.yaml")
    said.refused(2, "a schedule cannot submit a job with components")


def test_run_brings_back_the_first_components_files_and_fetch_waits_for_the_others(running_node, tmp_path) -> None:
    p2pctl, project = in_folder(running_node, tmp_path), tmp_path / "project"
    (project / "learn.sh").write_text(LEARN)
    (project / "play.sh").write_text(PLAY)
    parts = {"learner": {"command": "false"}, "players": {"command": "sh play.sh", "count": 2}}
    (project / "p2p.yaml").write_text(json.dumps({"env": {"MARKS": str(tmp_path)}, "components": parts}))
    ran = p2pctl("run", "--", "sh", "learn.sh", "strong")
    assert (ran.code, ran.out, (project / "model").read_text()) == (DONE, "learned\n", "strong\n")
    assert len(set(ran.err.splitlines())) == len(ran.err.splitlines())
    fetched = p2pctl("fetch", "project/players", "played")
    assert fetched.code == DONE, fetched.err
    assert [(project / f"played/{n}/games").read_text() for n in range(2)] == ["0\n", "1\n"]
    assert p2pctl("fetch", "project", "project/players").code == DONE
    assert not (project / "project").exists()
    assert p2pctl("logs", "last/players.1").out == "playing\n"
    assert p2pctl("job", "last/players.1", "--json").json["no_retry_exit_codes"] == []


def test_a_job_that_a_copy_has_failed_says_where_its_log_is(running_node, tmp_path) -> None:
    p2pctl = in_folder(running_node, tmp_path)
    parts = {"learner": {"command": "sleep 600"}, "players": {"command": "echo no board >&2; exit 7", "count": 1}}
    (tmp_path / "project/job.json").write_text(json.dumps({"max-attempts": 1, "components": parts}))
    waited = p2pctl("submit", "--file", "job.json", "--wait")
    assert waited.code != DONE
    command = waited.err.partition("its log: p2pctl ")[2].splitlines()[0]
    assert p2pctl(*command.split()).err == "no board\n"
    assert f"p2pctl {command}" in p2pctl("why", "last").out


def test_follow_drops_no_undeclared_file_and_a_misspelled_folder_is_reported(running_node, tmp_path) -> None:
    p2pctl, project = in_folder(running_node, tmp_path), tmp_path / "project"
    players = {"command": "sleep 600", "needs": "learner", "follow": {"models": "learner", "modles": "learner"}}
    parts = {"learner": {"command": "mkdir -p models; echo 1 > models/net; echo 2 > final"}, "players": players}
    (project / "job.json").write_text(json.dumps({"components": parts}))
    waited = p2pctl("submit", "--file", "job.json", "--wait")
    assert "learner has no `ports`" in waited.err
    assert [warning["fields"]["paths"] for warning in p2pctl("job", "last", "--json").json["warning_details"]] == [
        ["modles"]
    ]
    assert p2pctl("fetch", "last", "got").code == DONE
    assert [(project / "got" / name).read_text() for name in ("models/net", "final")] == ["1\n", "2\n"]


@pytest.mark.campaign("variants")
def test_run_brings_back_what_the_learner_saves_when_a_copy_has_failed_its_job(running_node, tmp_path) -> None:
    p2pctl, project = in_folder(running_node, tmp_path), tmp_path / "project"
    (project / "learn.sh").write_text(PLAY.replace("$P2P_ARRAY_INDEX", "last"))
    players = {"command": 'until [ -e "$MARKS/last" ]; do sleep 0.02; done; exit 7', "max-attempts": 1}
    parts = {"learner": {"command": "sh learn.sh"}, "players": players}
    (project / "p2p.yaml").write_text(json.dumps({"env": {"MARKS": str(tmp_path)}, "components": parts}))
    ran = p2pctl("run")
    assert (ran.code, (project / "games").read_text()) == (7, "last\n"), ran.err
    assert "the other components' files stay on the cluster" in ran.err


def test_job_whose_first_component_has_copies_ends_with_them_and_has_their_files(running_node, tmp_path) -> None:
    p2pctl = in_folder(running_node, tmp_path)
    project = tmp_path / "project"
    (project / "ask.sh").write_text('echo "answer $P2P_ARRAY_INDEX" | tee answer')
    parts = {"clients": {"command": "sh ask.sh", "count": 2, "needs": "server"}, "server": {"command": "sleep 600"}}
    (project / "p2p.yaml").write_text(json.dumps({"components": parts}))
    ran = p2pctl("run")
    assert ran.code == DONE, ran.err
    assert [file.read_text() for file in sorted(project.glob("*/*/*/answer"))] == ["answer 0\n", "answer 1\n"]
    assert "the other components' files stay on the cluster" in ran.err
    assert p2pctl("logs", "last/clients.1").out == "answer 1\n"
    assert "server: 1 stopped" in p2pctl("why", "last").out
    _, row = p2pctl("jobs", "--mine").out.splitlines()
    assert "server: 1 stopped" in row
    client = Client(running_node.url)
    assert client.job(p2pctl("job", "last", "--json").json["id"]).result() == [None, None]
    again = p2pctl("rerun", "last", "--wait")
    assert (again.code, "2 completed" in again.out) == (DONE, True), again.err


@pytest.mark.campaign("variants")
def test_run_brings_back_what_the_first_copies_save_when_their_server_has_failed(running_node, tmp_path) -> None:
    p2pctl = in_folder(running_node, tmp_path)
    project = tmp_path / "project"
    (project / "play.sh").write_text(PLAY)
    (project / "learn.sh").write_text(f"{LEARN}; exit 7")
    parts = {"players": {"command": "sh play.sh", "count": 2}, "learner": {"command": "sh learn.sh", "max-attempts": 1}}
    (project / "p2p.yaml").write_text(json.dumps({"env": {"MARKS": str(tmp_path)}, "components": parts}))
    ran = p2pctl("run")
    assert (ran.code, "(its component learner failed); its log: " in ran.err) == (120, True), ran.err
    assert [file.read_text() for file in sorted(project.glob("*/*/*/games"))] == ["0\n", "1\n"]


def test_games_of_an_earlier_run_reach_no_component_that_starts_afresh(running_node, tmp_path) -> None:
    p2pctl, project = in_folder(running_node, tmp_path), tmp_path / "project"
    (project / "games").mkdir()
    (project / "games/seed").write_text("the user's")
    (project / "play.sh").write_text('ls "$1" > "$MARKS/had"; echo moves > "$1/$GAME"')
    (project / "learn.sh").write_text('until [ -e "games/$GAME" ]; do sleep 0.02; done; ls games')
    parts = {
        "learner": {"command": "sh learn.sh", "follow": {"games": "player"}},
        "player": {"command": "sh play.sh games"},
    }
    (project / "p2p.yaml").write_text(json.dumps({"env": {"MARKS": str(tmp_path)}, "components": parts}))

    def games(name: str, *options: str) -> tuple[list[str], list[str]]:
        ran = p2pctl("run", "--env", f"GAME={name}", *options)
        assert ran.code == DONE, ran.err
        return (tmp_path / "had").read_text().split(), ran.out.split()

    assert games("a") == (["seed"], ["a", "seed"])
    assert games("b", "--no-continue") == (["seed"], ["b", "seed"])
    assert games("c") == (["b", "seed"], ["b", "c", "seed"])
    submitted = p2pctl("submit", "--file", "p2p.yaml", "--env", "GAME=d", "--wait")
    assert "its followers get them again: games/b, games/c. " in submitted.err


@pytest.mark.campaign("variants")
def test_run_warns_if_the_learner_has_read_only_the_start_of_an_open_file(running_node, tmp_path) -> None:
    p2pctl, project = in_folder(running_node, tmp_path), tmp_path / "project"
    (project / "play.sh").write_text("mkdir -p games; { echo moves; sleep 600; } >> games/0.jsonl")
    (project / "learn.sh").write_text("until [ -e games/0.jsonl ]; do sleep 0.02; done; cat games/0.jsonl")
    parts = {"learner": {"command": "sh learn.sh", "follow": {"games": "player"}}, "player": {"command": "sh play.sh"}}
    (project / "p2p.yaml").write_text(json.dumps({"components": parts}))
    ran = p2pctl("run")
    assert (ran.code, ran.out) == (DONE, "moves\n")
    assert "this job read '0.jsonl' of 'games' while its source was still writing" in ran.err
