"""The options that a provider or a script may append to the join command."""

from __future__ import annotations

import argparse
import math
from collections.abc import Callable, Sequence


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Exits with code 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="JOIN_COMMAND", description="Make this machine a node.", allow_abbrev=False)
    add = parser.add_argument
    add("--foreground", action="store_true", help="run until the node exits, instead of returning once it has joined")
    add("--folder", metavar="DIR", help="directory in which the node creates its own (default: ~/p2p-pool)")
    add("--set", metavar="SETTING=VALUE", type=_setting, action="append", default=[], help="node setting; repeatable")
    add("--cpus", metavar="N", type=_positive(float), help="number of CPUs to offer (default: all)")
    add("--memory-mb", metavar="N", type=_positive(int), help="memory to offer, in MiB (default: all)")
    add("--gpus", metavar="LIST", type=_gpus, help="indexes or UUIDs of the GPUs to offer, or none (default: all)")
    return parser.parse_args([word.removesuffix("\r") for word in arguments if word != "\r"])


def _setting(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not equals or not all(key.split(".")):
        raise argparse.ArgumentTypeError(f"{text!r} is not SETTING=VALUE, such as work.max_jobs=4")
    return key, value


def _positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not 0 < (value := kind(text)) < math.inf:
            raise argparse.ArgumentTypeError(f"must be greater than 0, not {text}")
        return value

    return number


def _gpus(text: str) -> list[str]:
    names = [] if text == "none" else [name.strip() for name in text.split(",") if name.strip()]
    for name in names:
        if not (name.isascii() and name.isdigit()) and not name.startswith(("GPU-", "MIG-")):
            raise argparse.ArgumentTypeError(f"{name!r} is neither the index of a GPU nor its UUID")
    return names
