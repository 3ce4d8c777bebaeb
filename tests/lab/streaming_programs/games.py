"""Stands in for self-play. Each game is incompressible, and follows from its number."""

import os
import random

import pace

COUNT = int(os.environ["GAMES"])
GAME_BYTES = 50_000


def play(number, player=0):
    pace.before_step(number, seconds=0.25)
    return random.Random(f"{player} {number}").randbytes(GAME_BYTES)
