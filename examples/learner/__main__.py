"""`python -m examples.learner train | plan | play | improve`: the training, as one job or distributed over a cluster.

    p2p-python -m examples.learner train --game hex5
    p2p-python -m examples.learner plan --game hex5 | p2pctl submit --file /dev/stdin

`plan` prints the jobs, which run `play` and `improve`. A step writes `progress.json` and `result.json` to
`$P2P_JOB_DIR`, or to a temporary directory outside a job. Its exit codes are:

    0    success
    2    invalid flag, bad file or missing package, explained in one line on stderr
    143  `train` was stopped by SIGTERM, and a retry resumes from its checkpoint
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from . import plan
from .errors import ExampleError, Stopped, not_installed
from .flags import MAX_SEED, Parser, whole_number
from .report import default_seed, job_folder
from .stop import stop_on_signals

MAX_TURNS = 500
MAX_GAMES = 100_000


def build_parser() -> Parser:
    parser = Parser(
        prog="learner", description="Train a network by repeated turns of self-play, learning and evaluation."
    )
    steps = parser.add_subparsers(dest="step", required=True, metavar="STEP")
    number = whole_number(1, MAX_GAMES)

    step = _add_step(steps, "train", "train a network in a single job", seed=default_seed())
    step.add_argument("--games", type=number, default=10_000, metavar="N", help="(10000)")
    step.add_argument("--simulations", type=number, default=32, metavar="S", help="simulations per move (32)")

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


def _add_step(steps: argparse._SubParsersAction[Parser], name: str, summary: str, *, seed: int = 1) -> Parser:
    step = steps.add_parser(name, help=summary, description=summary[0].upper() + summary[1:] + ".")
    step.add_argument("--game", default="connect_four", metavar="G", help="name of the game (connect_four)")
    step.add_argument("--seed", type=whole_number(0, MAX_SEED), default=seed, metavar="K", help=f"random seed ({seed})")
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
    """Raises ExampleError, OSError, Stopped. The steps import NumPy late, so that its absence gets a short message."""
    try:
        {"train": _train, "plan": _print_plan}.get(args.step, _run_planned_step)(args)
    except ModuleNotFoundError as error:
        raise not_installed(error) from None


def _train(args: argparse.Namespace) -> None:
    with stop_on_signals() as stop:
        from . import train

        folder, checkpoints = job_folder(), os.environ.get("P2P_CHECKPOINT_DIR")
        options = train.TrainOptions(
            game=args.game,
            games=args.games,
            simulations=args.simulations,
            seed=args.seed,
            folder=folder,
            checkpoints=Path(checkpoints) if checkpoints else None,
            outputs=Path(os.environ.get("P2P_OUTPUT_DIR") or folder),
        )
        train.run(options, stop)


def _print_plan(args: argparse.Namespace) -> None:
    from .game import load_rules

    load_rules(args.game)  # rejects an unknown game before any job is submitted
    given = {name: vars(args)[name] for name in ("game", "seed", "turns", "players", "games", "simulations")}
    json.dump(plan.jobs(**given, token_file=args.token_file), sys.stdout, indent=1)
    print()


def _run_planned_step(args: argparse.Namespace) -> None:
    from threadpoolctl import threadpool_limits

    from . import earlier, iteration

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
    except Stopped as stopped:
        name = signal.Signals(stopped.signum).name
        print(f"learner {args.step}: stopped by {name}; a retry resumes from here", file=sys.stderr)
        return 128 + stopped.signum
    return 0


if __name__ == "__main__":
    sys.exit(main())
