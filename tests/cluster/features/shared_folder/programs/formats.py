"""The games and models that the programs exchange, and their channel to the test."""

import hashlib
import json
import os
import sys
import traceback
from pathlib import Path

PLAN = json.loads(Path("plan.json").read_text())
CONTROL = Path(PLAN["control"])  # outside the project; no program keeps its progress there
GAMES = Path("games")
MODEL = Path("models/latest.pt")


def game(player: int, number: int) -> bytes:
    """One line of JSON, which depends only on the arguments."""
    is_history = number < PLAN["players"][player]["history_games"]
    size = 100_000 if is_history else 200 + number * 997 % 6_000
    moves = hashlib.shake_128(f"{player}-{number}".encode()).hexdigest(size // 2)
    return json.dumps({"player": player, "number": number, "moves": moves}).encode() + b"\n"


def number_of(player: int, content: bytes) -> int:
    assert content.startswith(b'{"player"'), f"broken game of player {player}: {content[:80]!r}"
    number = json.loads(content)["number"]
    assert content == game(player, number), f"broken game of player {player}: {content[:80]!r}"
    return number


def save_model(games: int) -> None:
    weights = games.to_bytes(8) + hashlib.shake_128(games.to_bytes(8)).digest(200_000)
    replace(MODEL, hashlib.sha256(weights).digest() + weights)


def load_model() -> int:
    """The number of games on which the model was trained."""
    content = MODEL.read_bytes()
    assert hashlib.sha256(content[32:]).digest() == content[:32], f"broken model of {len(content)} bytes"
    return int.from_bytes(content[32:40])


def replace(path: Path, content: bytes) -> None:
    draft = path.with_name(path.name + ".tmp")
    draft.write_bytes(content)
    draft.replace(path)


def report(name: str, value: object) -> None:
    draft = CONTROL / f"{os.getpid()}.tmp"
    draft.write_text(json.dumps(value))
    draft.replace(CONTROL / name)


def _report_crash(_kind: object, error: BaseException, _traceback: object) -> None:
    """A crash fails the test, even if the next attempt would succeed."""
    text = "".join(traceback.format_exception(error))
    sys.stderr.write(text)
    report("crash", f"{sys.argv}: {text}")


sys.excepthook = _report_crash
