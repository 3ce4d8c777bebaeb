"""``scripts/lab``: start a lab with a cluster, and open a shell on its laptop."""

from __future__ import annotations

import argparse
import shlex
import signal
import subprocess
import sys
import time

from tests.lab import control, packages
from tests.lab.lab import Lab, why_not


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/lab",
        description="Start a laptop and three hosts on this machine, run `p2pctl fleet up`, and open a shell on the "
        "laptop. Everything is deleted when the shell exits. Needs root.",
    )
    parser.add_argument(
        "--with",
        dest="packages",
        action="append",
        default=[],
        metavar="PACKAGE",
        help="a package that pip and uv can then install in the lab, such as torch==2.13.0 (repeatable)",
    )
    parser.add_argument("--no-up", action="store_true", help="leave `p2pctl fleet up` to you")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="a command to run on the laptop instead of a shell")
    options = parser.parse_args()
    if reason := why_not():
        parser.exit(1, f"scripts/lab: {reason}\n")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    signal.signal(signal.SIGHUP, lambda number, _: sys.exit(128 + number))

    started = time.monotonic()
    print("Starting the machines. The first start also downloads their packages.", file=sys.stderr)
    if options.packages:
        packages.download(*options.packages, is_pinned=False)
    with Lab() as lab, control.serving(lab):
        lab.install()
        lab.write_inventory()
        if not options.no_up:
            print("Running `p2pctl fleet up`.", file=sys.stderr)
            lab.up()
        print(
            f"Ready after {time.monotonic() - started:.0f} s. Try `p2pctl status`, `ssh box-2` and `lab --help`.\n"
            f"For a second terminal on the laptop: {lab.write_login_script()}",
            file=sys.stderr,
        )
        words = options.command[1:] if options.command[:1] == ["--"] else options.command
        signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C is for the command in the laptop's shell
        return subprocess.run(lab.laptop.login(*(["-c", shlex.join(words)] if words else [])), umask=0o022).returncode


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
