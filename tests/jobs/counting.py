"""An interruptible job. It counts, and after a SIGTERM the next attempt resumes the count.

    python counting.py STEPS [--seconds S] [--checkpoint FILE] [--ledger FILE] [--deaf]

It writes ``{"step": n}`` to `progress.json` after each step. On SIGTERM it writes the same to the checkpoint (default:
``$P2P_JOB_DIR/checkpoint.json``) and exits with 143. Each attempt has its own folder, so the caller must carry the
checkpoint over or name a file elsewhere. The job resumes from the checkpoint if one exists. `result.json` has the final
count and the step at which this attempt started. Each step adds a line to the ledger, which reveals lost or repeated
steps. ``--deaf`` ignores SIGTERM.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import time
from pathlib import Path
from types import FrameType

INTERRUPTED = 128 + signal.SIGTERM


def write(path: Path, value: object) -> None:
    """Write JSON atomically."""
    draft = path.with_name(f".{path.name}.new")
    draft.write_text(json.dumps(value))
    draft.replace(path)


def main() -> int:
    flags = argparse.ArgumentParser()
    flags.add_argument("steps", type=int)
    flags.add_argument("--seconds", type=float, default=0.02, help="duration of one step")
    flags.add_argument("--checkpoint", type=Path)
    flags.add_argument("--ledger", type=Path)
    flags.add_argument("--deaf", action="store_true")
    asked = flags.parse_args()
    folder = Path(os.environ["P2P_JOB_DIR"])
    checkpoint = asked.checkpoint or folder / "checkpoint.json"
    interrupted = False

    def on_sigterm(_: int, __: FrameType | None) -> None:
        nonlocal interrupted
        interrupted = not asked.deaf

    signal.signal(signal.SIGTERM, on_sigterm)
    begin = step = json.loads(checkpoint.read_text())["step"] if checkpoint.exists() else 0
    print(f"begins at {begin}", flush=True)
    while step < asked.steps:
        if interrupted:
            write(checkpoint, {"step": step})
            print(f"interrupted at {step}", flush=True)
            return INTERRUPTED
        time.sleep(asked.seconds)
        step += 1
        if asked.ledger is not None:
            with asked.ledger.open("a") as ledger:
                ledger.write(f"{step} {os.environ.get('P2P_ATTEMPT', '?')}\n")
        write(folder / "progress.json", {"step": step})
    write(folder / "result.json", {"steps": step, "began_at": begin})
    print(f"ends at {step}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
