"""Components that lose their machines use the same games as in one folder, each once, and see no broken file.

``P2P_CAMPAIGN=N`` runs N seeds. A failure prints the plan, the faults so far, and the state of each copy.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from pprint import pprint

import pytest

from tests.cluster.features.shared_folder.fleet import running_on_fleet
from tests.cluster.features.shared_folder.one_folder import run_in_one_folder
from tests.cluster.features.shared_folder.plans import HISTORY_GAMES, Plan, Player, draw_plan
from tests.cluster.features.shared_folder.project import Project

SEEDS = range(int(os.environ.get("P2P_CAMPAIGN", "6")))
EVERY_READER = (
    Player("files", "delete", has_counter=True, has_open_file_outside=True),
    Player("files", "move_inside", has_counter=True),
    Player("files", "move_outside", has_counter=True, exits=True),
    Player("files", "names"),
    Player("jsonl", "offset", keeps_open=True, pauses_in_write=True, history_games=HISTORY_GAMES),
    Player("wal", "cursor", has_counter=True, keeps_open=True, pauses_in_write=True),
    Player("rollback", "delete_rows"),
)


@pytest.mark.campaign("components")
def test_every_kind_of_reader_uses_each_game_once_after_a_loss_on_both_sides(tmp_path):
    compare(tmp_path, Plan(seed=0, players=EVERY_READER, faults=("lose_both",), has_replay_buffer=True))


@pytest.mark.campaign("components")
@pytest.mark.parametrize("seed", SEEDS)
def test_generated_components_use_the_same_games_as_in_one_folder(tmp_path, seed):
    compare(tmp_path, draw_plan(seed))


@pytest.mark.campaign("components")
def test_continued_run_uses_each_game_once_although_it_loses_machines(tmp_path):
    compare(tmp_path, Plan(seed=0, players=EVERY_READER, faults=("continue_run", "lose_both", "continue_run")))


def compare(folder: Path, plan: Plan) -> None:
    pprint(plan, width=200)
    project = Project(folder / "components", plan, game_seconds=0.3)
    began = time.monotonic()

    def note(event: str) -> None:
        print(f"{time.monotonic() - began:.0f} s: {event}; played {project.played()}, reached {project.reached()}")

    with running_on_fleet(folder, project) as job:
        project.wait_for_new_games()
        note("first games")
        job.wait_for_snapshot()  # a learner that starts from nothing could not use a game twice
        assert project.report("partial_line") is None or job.has_lost_a_player()  # a killed one leaves half a line
        for fault in plan.faults:
            job.revive()
            note(fault)
            getattr(job, fault)()
            project.wait_for_new_games()
        note("last games")
        project.stop_players()
        if plan.loses_learner_at_end:
            job.revive()
            job.lose_learner()
            project.forget("used")
        result = project.finish()
        assert job.final_state() == "completed"
        note("completed")
        print(job.describe())

        totals = project.report("totals")
        expected = run_in_one_folder(folder / "reference", plan, totals)
        assert expected["used"] == [list(range(total)) for total in totals]
        for index, player in enumerate(plan.players):
            assert result["used"][index] == expected["used"][index], (index, player)
            assert result["stored"][index] == expected["stored"][index], (index, player)
