"""`python -m examples.learner.fleet STEP`: the programs of the loop in ``config/jobs.yaml``.

    selfplay  ->  games  ->  training  ->  network  ->  evaluation  ->  best  ->  tournament  ->  ratings
       ^                                                                 |
       +-----------------------------------------------------------------+

Each step reads folders and writes files in its current directory, and knows nothing about the cluster. An empty or
missing folder means that nothing has been published yet. `fleet_steps` has the steps.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

from .errors import ExampleError, not_installed
from .flags import MAX_SEED, Parser, whole_number
from .report import job_folder, write_json

MAX_COUNT = 1_000_000
STEPS = {
    "selfplay": ("play games with best/, and write games.npz", ("games", "simulations")),
    "training": ("train previous/ on the batches in games/, and write network.npz", ("steps",)),
    "evaluation": ("play candidate/ against best/, and copy it to network.npz", ("games", "simulations")),
    "tournament": ("rate best/ against the ladder in previous/, and write ladder/", ("games", "simulations")),
}
COUNTS = {"games": "number of games", "simulations": "simulations per move", "steps": "number of training steps"}


def build_parser() -> Parser:
    parser = Parser(prog="learner.fleet", description="Run one step of the loop in config/jobs.yaml.")
    steps = parser.add_subparsers(dest="step", required=True, metavar="STEP")
    for name, (summary, counts) in STEPS.items():
        step = steps.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
        step.add_argument("--game", default="hex5", metavar="G", help="name of the game (hex5)")
        step.add_argument("--seed", type=whole_number(0, MAX_SEED), default=1, metavar="K", help="random seed (1)")
        for count in counts:
            step.add_argument(
                f"--{count}", type=whole_number(1, MAX_COUNT), required=True, metavar="N", help=COUNTS[count]
            )
    return parser


def run(args: argparse.Namespace) -> None:
    """Raises ExampleError, OSError."""
    try:
        from threadpoolctl import threadpool_limits

        from .fleet_steps import Steps
    except ModuleNotFoundError as error:
        raise not_installed(error) from None
    folder = job_folder()
    step = getattr(Steps(args.game, args.seed, folder), args.step)
    with threadpool_limits(1):
        result = step(**{count: getattr(args, count) for count in STEPS[args.step][1]})
    write_json(folder / "result.json", result)
    print(", ".join(f"{name} {value}" for name, value in result.items()))


def main(argv: Sequence[str] | None = None) -> int:
    args = build_parser().parse_args(argv)
    try:
        run(args)
    except (ExampleError, OSError) as error:
        print(f"learner.fleet {args.step}: {error}", file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
