"""The loop of docs/operating/self-play.md, with a GPU for each job, and enough self-play to keep work queued."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

PROGRAM = "/shared/program.py"
UNFINISHED = {"selfplay": 18, "evaluation": 1}
FILES: dict[str, dict[str, Any]] = {
    "selfplay": {"inputs": ["model"], "outputs": ["games.db"]},
    "training": {"inputs": ["model"], "outputs": ["weights.bin"], "publish": "model"},
    "evaluation": {"inputs": ["model"]},
}


@dataclass(frozen=True)
class Workload:
    job_seconds: float = 60
    games_mb: float = 1  # of one job; incompressible
    model_mb: float = 4  # a million parameters

    def jobs_file(self) -> dict[str, Any]:
        kinds: dict[str, dict[str, Any]] = {
            kind: {"command": self._command(kind, self.job_seconds), "requires": {"gpus": 1}} for kind in FILES
        }
        for kind, count in UNFINISHED.items():
            kinds[kind] |= {**FILES[kind], "populate": {"pending": count}}
        iteration = [
            {**job("selfplay"), "priority": 60, "array": "1-3"},
            {**job("training"), "priority": 60, "from": {"games": "#0"}},
        ]
        for kind in kinds.values():
            kind["preemptible"] = False
        return {"kinds": kinds, "loops": {"main": {"jobs": iteration}}}

    def first_model(self) -> dict[str, Any]:
        return {**job("training"), "inputs": [], "command": self._command("training", 0)}

    def _command(self, kind: str, seconds: float) -> list[str]:
        size_mb = self.model_mb if kind == "training" else self.games_mb
        return ["use-gpu", "/usr/bin/python3", "-IS", PROGRAM, kind, str(seconds), str(int(size_mb * 1e6))]


def job(kind: str) -> dict[str, Any]:
    return {"kind": kind, **FILES[kind]}
