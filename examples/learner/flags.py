"""Argument parsing that the steps share."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from typing import NoReturn

MAX_SEED = 2**63 - 1


class Parser(argparse.ArgumentParser):
    """Errors in one line: argparse's usage text would fill the few lines of stderr that the user is shown."""

    def error(self, message: str) -> NoReturn:
        self.exit(2, f"{self.prog}: {message.removeprefix('argument ')}\n")


def whole_number(least: int, most: int) -> Callable[[str], int]:
    """A flag's type: an int between `least` and `most`, both included."""

    def convert(text: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"must be a whole number, not {text!r}") from None
        if not least <= value <= most:
            raise argparse.ArgumentTypeError(f"must be between {least} and {most}, not {value}")
        return value

    return convert
