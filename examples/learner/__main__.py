"""`python -m examples.learner plan | play | improve`: the training loop, distributed over a cluster.

    p2p-python -m examples.learner plan --game hex5 | p2pctl submit --file /dev/stdin

`plan` prints the jobs, which run `play` and `improve`.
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
        prog="learner", description="Train a network by repeated turns of self-play, learning and evaluation."
    )
    steps = parser.add_subparsers(dest="step", required=True, metavar="STEP")
    number = whole_number(1, MAX_GAMES)

    step = _add_step(steps, "plan", "print the whole loop as a file for p2pctl submit --file")
    step.add_argument("--turns", type=whole_number(1, MAX_TURNS), default=10, metavar="N", help="(10)")
    step.add_argument("--games", type=number, default=1000, metavar="N", help="games per turn (1000)")
    step.add_argument("--players", type=number, default=4, metavar="N", help="self-play jobs per turn (4)")
    step.add_argument("--simulations", type=number, default=32, metavar="S", help="simulations per move (32)")
    step.add_argument("--token-file", metavar="PATH", help="path of the cluster's token file on the nodes")

    step = _add_step(steps, "play", "play games with the best network")
    step.add_argument("--games", type=number, default=250, metavar="N", help="(250)")
    step.add_argument("--simulations", type=number, default=32, metavar="S", help="simulations per move (32)")
    step.add_argument(
        "--part", type=whole_number(0, MAX_GAMES), default=1, metavar="K", help="index of this job within its turn (1)"
    )
    _add_folders(step)

    step = _add_step(steps, "improve", "train on the games, and promote the network if it beats the best")
    step.add_argument("--last", action="store_true", help="also rate the versions in a round robin")
    _add_folders(step)
    return parser


def _add_step(steps: argparse._SubParsersAction[Parser], name: str, summary: str) -> Parser:
    step = steps.add_parser(name, help=summary, description=summary[0].upper() + summary[1:] + ".")
    step.add_argument("--game", default="connect_four", metavar="G", help=" or ".join(GAMES))
    step.add_argument(
        "--seed", type=whole_number(0, MAX_SEED), default=1, metavar="K", help="random seed of the loop (1)"
    )
    return step


def _add_folders(step: argparse.ArgumentParser) -> None:
    step.add_argument(
        "--earlier",
        type=Path,
        metavar="DIR",
        help="outputs of earlier steps (default: fetched from this job's dependencies)",
    )
    step.add_argument(
        "--state", type=Path, metavar="DIR", help="the previous turn's state (default: --earlier); may not exist"
    )


def run(args: argparse.Namespace) -> None:
    """Raises ExampleError, OSError."""
    load_rules(args.game)  # rejects an unknown game before any job is submitted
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
