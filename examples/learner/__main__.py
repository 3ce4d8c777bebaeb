"""`python -m examples.learner plan | play | improve`: the loop that makes a player stronger, on a whole cluster.

    p2p-python -m examples.learner plan --game hex5 | p2pctl submit --file /dev/stdin

`plan` prints the jobs; `play` and `improve` are what they run.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from ..selfplay.errors import ExampleError
from ..selfplay.flags import MAX_SEED, Parser, whole_number
from ..selfplay.report import job_folder
from . import plan
from .game import GAMES, load_rules

MAX_TURNS = 500
MAX_GAMES = 100_000


def build_parser() -> Parser:
    parser = Parser(
        prog="learner", description="A network plays against itself, learns from it, and is judged, turn after turn."
    )
    steps = parser.add_subparsers(dest="step", required=True, metavar="STEP")
    number = whole_number(1, MAX_GAMES)

    step = _add_step(steps, "plan", "print the whole loop as a file for p2pctl submit --file")
    step.add_argument("--turns", type=whole_number(1, MAX_TURNS), default=10, metavar="N", help="(10)")
    step.add_argument("--games", type=number, default=1000, metavar="N", help="a turn (1000)")
    step.add_argument("--players", type=number, default=4, metavar="N", help="jobs that share them (4)")
    step.add_argument("--simulations", type=number, default=32, metavar="S", help="search a move (32)")
    step.add_argument("--token-file", metavar="PATH", help="the cluster's token on the nodes, if it has one")

    step = _add_step(steps, "play", "games of the best network")
    step.add_argument("--games", type=number, default=250, metavar="N", help="(250)")
    step.add_argument("--simulations", type=number, default=32, metavar="S", help="search a move (32)")
    step.add_argument(
        "--part", type=whole_number(0, MAX_GAMES), default=1, metavar="K", help="no two play the same (1)"
    )
    _add_folders(step)

    step = _add_step(steps, "improve", "learn from the games; keep what is better than the best")
    step.add_argument("--last", action="store_true", help="then all versions play each other")
    _add_folders(step)
    return parser


def _add_step(steps: argparse._SubParsersAction[Parser], name: str, summary: str) -> Parser:
    step = steps.add_parser(name, help=summary, description=summary[0].upper() + summary[1:] + ".")
    step.add_argument("--game", default="connect_four", metavar="G", help=" or ".join(GAMES))
    step.add_argument(
        "--seed", type=whole_number(0, MAX_SEED), default=1, metavar="K", help="another one, another loop (1)"
    )
    return step


def _add_folders(step: argparse.ArgumentParser) -> None:
    step.add_argument(
        "--earlier",
        type=Path,
        metavar="DIR",
        help="what earlier steps have left (fetched from the jobs before this one)",
    )
    step.add_argument(
        "--state", type=Path, metavar="DIR", help="what the turn before has left, if it is not there; may be missing"
    )


def run(args: argparse.Namespace) -> None:
    """Raises ExampleError, OSError."""
    load_rules(args.game)  # before there are jobs that cannot run
    if args.step == "plan":
        given = {name: vars(args)[name] for name in ("game", "seed", "turns", "players", "games", "simulations")}
        json.dump(plan.jobs(**given, token_file=args.token_file), sys.stdout, indent=1)
        print()
        return
    try:
        from threadpoolctl import threadpool_limits

        from . import earlier, iteration
    except ModuleNotFoundError as error:
        raise ExampleError(f"{error.name} is not installed: pip install numpy threadpoolctl") from None
    with tempfile.TemporaryDirectory() as fetched, threadpool_limits(1):
        if args.earlier is None:
            earlier.fetch(Path(fetched))
        folder = job_folder()
        outputs = Path(os.environ.get("P2P_OUTPUT_DIR") or folder)
        found = args.earlier or Path(fetched)
        step = iteration.Step(
            game=args.game, seed=args.seed, state=args.state or found, earlier=found, outputs=outputs, folder=folder
        )
        if args.step == "play":
            iteration.play_games(step, part=args.part, games=args.games, simulations=args.simulations)
        else:
            iteration.improve(step, last=args.last)


def main(argv: Sequence[str] | None = None) -> int:
    args = build_parser().parse_args(argv)
    try:
        run(args)
    except (ExampleError, OSError) as error:
        print(f"learner {args.step}: {error}", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
