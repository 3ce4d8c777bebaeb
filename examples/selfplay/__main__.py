"""The command line: `python -m examples.selfplay play | evaluate | tournament | train`.

Validates the flags and reports each failure as one line on stderr, which the orchestrator shows as the job's error.
Each step is implemented in the module of the same name, except `train`, which is in `examples.learner`.
"""

from __future__ import annotations

import argparse
import difflib
import os
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from . import evaluate, play, tournament
from .errors import ExampleError, Stopped
from .flags import MAX_SEED, Parser, whole_number
from .games import GAMES, bring
from .players import MAX_SIMULATIONS, PlayerSpec, parse_player
from .report import default_seed, job_folder
from .stop import StopRequest, stop_on_signals
from .store import default_store

MAX_GAMES = 100_000
MAX_PLAYERS = 16
EPILOG = """\
A step writes progress.json and result.json to $P2P_JOB_DIR, or to a new temporary folder which it names at the end.
Exit codes: 0 done, 2 invalid input (explained on stderr), 143 stopped by SIGTERM.

examples:
  python -m examples.selfplay play --game connect_four --games 20 --simulations 100
  python -m examples.selfplay evaluate --game connect_four --games 20 --simulations 50
  python -m examples.selfplay tournament --game hex5 --players mcts25,mcts100,random,book100 --rounds 3
  python -m examples.selfplay train --game connect_four --games 10000
"""


def game_name(text: str) -> str:
    if text in GAMES:
        return text
    near = difflib.get_close_matches(text, GAMES, n=1)
    hint = f" (did you mean {near[0]}?)" if near else ""
    raise argparse.ArgumentTypeError(f"there is no game {text!r}{hint}; choose from {', '.join(GAMES)}")


def player_list(text: str) -> tuple[PlayerSpec, ...]:
    """Parses a list such as `mcts25,random` into two to `MAX_PLAYERS` distinct players."""
    names = [name.strip() for name in text.split(",") if name.strip()]
    if not 2 <= len(names) <= MAX_PLAYERS:
        raise argparse.ArgumentTypeError(f"name 2 to {MAX_PLAYERS} players, separated by commas, not {len(names)}")
    if len(set(names)) < len(names):
        raise argparse.ArgumentTypeError(f"a player is named twice in {text!r}")
    try:
        return tuple(parse_player(name) for name in names)
    except ExampleError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def build_parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="selfplay",
        description="Self-play, evaluation and tournaments of small board games, as jobs.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    steps = parser.add_subparsers(dest="step", required=True, metavar="STEP")
    simulations = whole_number(1, MAX_SIMULATIONS)

    step = _add_step(steps, "play", "play MCTS against itself, and store the games", games=20)
    step.add_argument("--simulations", type=simulations, default=100, metavar="S", help="simulations per move (100)")
    step.add_argument(
        "--opening-plies",
        type=whole_number(0, 20),
        default=3,
        metavar="P",
        help="maximum number of random opening moves (3)",
    )
    step.add_argument(
        "--out", type=Path, metavar="DIR", help="directory for games.jsonl (games/ in the job's directory)"
    )

    step = _add_step(steps, "evaluate", "play the newest opening book against plain MCTS", games=20)
    step.add_argument("--simulations", type=simulations, default=100, metavar="S", help="simulations per move (100)")
    step.add_argument(
        "--baseline-simulations", type=simulations, metavar="B", help="the baseline's simulations (as --simulations)"
    )
    step.add_argument(
        "--newest", type=Path, metavar="FILE", help="a model.json to evaluate, instead of the store's games"
    )
    _add_window(step)

    step = _add_step(steps, "tournament", "play a round robin and compute Elo ratings", games=None)
    step.add_argument(
        "--players", type=player_list, default="random,mcts25,mcts100,book100", metavar="A,B,…", help="(%(default)s)"
    )
    step.add_argument(
        "--rounds", type=whole_number(1, 10_000), default=3, metavar="R", help="two games per pairing (3)"
    )
    _add_window(step)

    # `examples.learner.game` validates the game, since users add their own there.
    step = _add_step(steps, "train", "train a network by self-play", games=10_000, game_type=str)
    step.add_argument("--simulations", type=simulations, default=32, metavar="S", help="simulations per move (32)")
    return parser


def _add_step(
    steps: argparse._SubParsersAction[Parser],
    name: str,
    summary: str,
    *,
    games: int | None,
    game_type: Callable[[str], str] = game_name,
) -> argparse.ArgumentParser:
    """Adds a subcommand with the common flags."""
    step = steps.add_parser(name, help=summary, description=summary[0].upper() + summary[1:] + ".")
    step.add_argument("--game", type=game_type, default="connect_four", metavar="G", help=f"{' or '.join(GAMES)}")
    if games is not None:
        step.add_argument("--games", type=whole_number(1, MAX_GAMES), default=games, metavar="N", help=f"({games})")
    step.add_argument(
        "--seed",
        type=whole_number(0, MAX_SEED),
        metavar="K",
        help="random seed (default: derived from $P2P_JOB_ID)",
    )
    step.add_argument(
        "--store",
        type=Path,
        metavar="DIR",
        help="directory of shared games (default: $SELFPLAY_STORE, or in the user's data directory)",
    )
    return step


def _add_window(step: argparse.ArgumentParser) -> None:
    step.add_argument(
        "--window", type=whole_number(1, 200), default=100, metavar="F", help="newest game files in the book (100)"
    )


def run_step(args: argparse.Namespace, stop: StopRequest) -> None:
    folder = job_folder()
    store = args.store if args.store is not None else default_store()
    seed = args.seed if args.seed is not None else default_seed()
    if args.step == "play":
        play.run(
            play.PlayOptions(
                game=args.game,
                games=args.games,
                simulations=args.simulations,
                opening_plies=args.opening_plies,
                seed=seed,
                out=args.out,
                store=store,
                folder=folder,
            ),
            stop,
        )
    elif args.step == "evaluate":
        evaluate.run(
            evaluate.EvaluateOptions(
                game=args.game,
                games=args.games,
                simulations=args.simulations,
                baseline_simulations=args.baseline_simulations or args.simulations,
                seed=seed,
                newest=args.newest,
                window=args.window,
                store=store,
                folder=folder,
            ),
            stop,
        )
    elif args.step == "train":
        _train(args, seed, folder, stop)
    else:
        tournament.run(
            tournament.TournamentOptions(
                game=args.game,
                players=args.players,
                rounds=args.rounds,
                seed=seed,
                window=args.window,
                store=store,
                folder=folder,
            ),
            stop,
        )


def _train(args: argparse.Namespace, seed: int, folder: Path, stop: StopRequest) -> None:
    bring("threadpoolctl")
    try:
        from ..learner import train
    except ModuleNotFoundError as error:  # only this step needs NumPy
        raise ExampleError(f"{error.name} is not installed: pip install numpy threadpoolctl") from None
    given = {name: os.environ.get(f"P2P_{name}_DIR") for name in ("CHECKPOINT", "OUTPUT")}
    train.run(
        train.TrainOptions(
            game=args.game,
            games=args.games,
            simulations=args.simulations,
            seed=seed,
            folder=folder,
            checkpoints=Path(given["CHECKPOINT"]) if given["CHECKPOINT"] else None,
            outputs=Path(given["OUTPUT"]) if given["OUTPUT"] else folder,
        ),
        stop,
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Runs one step and returns its exit code. An invalid flag or `--help` raises `SystemExit`."""
    with stop_on_signals() as stop:
        args = build_parser().parse_args(argv)
        try:
            run_step(args, stop)
        except ExampleError as error:
            print(f"selfplay {args.step}: {error}", file=sys.stderr)
            return 2
        except OSError as error:
            what = f"cannot use {error.filename}: {error.strerror}" if error.filename else f"cannot write: {error}"
            print(f"selfplay {args.step}: {what}", file=sys.stderr)
            return 2
        except Stopped as stopped:
            name = signal.Signals(stopped.signum).name
            then = "resumes from here" if args.step == "train" else "starts over"
            print(f"selfplay {args.step}: stopped by {name}; a retry {then}", file=sys.stderr)
            return 128 + stopped.signum
    return 0


if __name__ == "__main__":
    sys.exit(main())
