"""The reference: a plan's programs in one folder. Kills show that the programs themselves use each game once."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from random import Random

from tests.cluster.features.shared_folder.plans import Plan
from tests.cluster.features.shared_folder.project import Project

KILLS = 6


def run_in_one_folder(parent: Path, plan: Plan, totals: list[int]) -> dict[str, list[list[int]]]:
    project = Project(parent, plan, game_seconds=0.005)
    project.set_totals(totals)
    random = Random(plan.seed)
    commands = ["learn.py", *(f"play.py {index}" for index in range(len(plan.players)))]
    processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(command: str) -> None:
        words = [sys.executable, "-S", *command.split()]
        processes[command] = subprocess.Popen(words, cwd=project.folder, stdout=subprocess.DEVNULL)

    def kill(command: str) -> None:
        processes[command].kill()
        processes[command].wait()

    try:
        for command in commands:
            start(command)
            project.wait("the first model", lambda: project.report("used"))
        for games in sorted(random.sample(range(sum(totals)), KILLS)):
            project.wait(f"{games} games", lambda games=games: sum(project.played()) >= games)
            for command in random.sample(commands, len(commands) // 2):
                kill(command)
                start(command)
        return project.finish()
    finally:
        for command in processes:
            kill(command)
