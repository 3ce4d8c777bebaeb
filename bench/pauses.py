"""How long do snapshots pause a job that has a large memory map among its outputs? Two nodes, as in `snapshots`.

The job maps a file without holes, and changes 10 MB of it every 10 s, in pages at random places. It writes them *at
saves*, or evenly *all the time*. It reads the clock at least every millisecond, and reports its longest stall. That
includes waits for the disk and the CPU, so the same program also runs with its file in a folder that is not declared.

A run with snapshots lasts until the other node has three of them. The default size needs about 16 GB of disk.

Usage: python -m bench.pauses [saves] [always] [--megabytes N] [--snapshots N] [--seconds N]
"""

from __future__ import annotations

import argparse
import time
from typing import Any, NamedTuple

from bench.harness import report
from bench.snapshots import PATIENCE_SECONDS, pair, submit
from tests.support.nodes import wait_until

TARGET_SECONDS = 2.0
LONGEST_BASELINE_SECONDS = 60.0
VARIANTS = {"saves": "the map changes at saves", "always": "the map changes all the time"}

PROGRAM = """
import json, mmap, os, random, sys, time
folder, notes, megabytes, variant = sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4]
PAGE_BYTES, SAVE_PAGES, SAVE_SECONDS = 4096, 2442, 10
os.makedirs(folder, exist_ok=True)
with open(f"{notes}/table", "w+b") as file:
    for _ in range(megabytes):
        file.write(os.urandom(1_000_000))
    file.flush()
    os.fsync(file.fileno())
    table = mmap.mmap(file.fileno(), 0)
os.rename(f"{notes}/table", f"{folder}/table")
open(f"{notes}/started", "w").close()
started = last = time.monotonic()
longest, written = 0.0, 0
while not os.path.exists(f"{notes}/stop"):
    saves = (last - started) / SAVE_SECONDS
    if written < SAVE_PAGES * (int(saves) if variant == "saves" else saves):
        offset = random.randrange(len(table) // PAGE_BYTES) * PAGE_BYTES
        table[offset : offset + PAGE_BYTES] = os.urandom(PAGE_BYTES)
        written += 1
    else:
        time.sleep(0.001)
    now = time.monotonic()
    longest, last = max(longest, now - last), now
with open(os.environ["P2P_JOB_DIR"] + "/result.json", "w") as file:
    json.dump({"longest": max(longest, time.monotonic() - last)}, file)
os.remove(f"{folder}/table")
"""


class Run(NamedTuple):
    """`warnings` are the codes of the job's warnings. They show whether a short stall came at a price."""

    longest_stall_seconds: float
    seconds: float
    snapshots: int
    warnings: list[str]


def measure(variant: str, megabytes: int, snapshots: int, seconds: float) -> Run:
    """Runs until it has this many `snapshots`, or for `seconds`. With 0 snapshots, the folder is not declared."""
    with pair() as cluster:
        node, notes = cluster.all[0], cluster.folder
        if snapshots:
            job = submit(node, PROGRAM, "out", notes, megabytes, variant, outputs=["out"], max_attempts=1)
        else:
            job = submit(node, PROGRAM, notes / "undeclared", notes, megabytes, variant, max_attempts=1)

        def running_record() -> dict[str, Any]:
            record = node.job(job)
            if record["failed_attempts"]:
                raise SystemExit(f"job {job} failed: {record['error']}")
            return record

        wait_until(lambda: running_record() and (notes / "started").exists(), seconds=PATIENCE_SECONDS, every=0.5)
        started, seen, warnings = time.monotonic(), set[float](), set[str]()
        while time.monotonic() < started + seconds and not 0 < snapshots <= len(seen):
            time.sleep(1)
            record = running_record()
            warnings |= {warning["code"] for warning in record["warnings"]}
            if record["snapshot"] and record["snapshot"]["size"] >= megabytes * 1_000_000:
                seen.add(record["snapshot"]["at"])
        elapsed = time.monotonic() - started
        (notes / "stop").touch()
        result = node.wait_for(job, "completed", "failed", seconds=PATIENCE_SECONDS)["result"]
        return Run(result["longest"], elapsed, len(seen), sorted(warnings))


def rows_of(variant: str, kept: Run, plain: Run) -> list[tuple[str, str]]:
    snapshots = f"{kept.snapshots} snapshots in {kept.seconds:.0f} s"
    return [
        (VARIANTS[variant], f"{kept.longest_stall_seconds:.2f} s ({snapshots})"),
        ("  without snapshots", f"{plain.longest_stall_seconds:.2f} s (in {plain.seconds:.0f} s)"),
        *[("  warning", code) for code in kept.warnings],
    ]


def main() -> None:
    flags = argparse.ArgumentParser(description="Measure the longest pause of a job with a large memory map.")
    flags.add_argument("variants", nargs="*", metavar="VARIANT", help=f"{' or '.join(VARIANTS)} (default: both)")
    flags.add_argument("--megabytes", type=int, default=2_000, help="size of the map (default: 2000)")
    flags.add_argument("--snapshots", type=int, default=3, help="number of snapshots in a run (default: 3)")
    flags.add_argument("--seconds", type=int, default=900, help="maximum length of a run (default: 900)")
    options = flags.parse_args()
    if unknown := set(options.variants) - VARIANTS.keys():
        flags.error(f"unknown variant: {', '.join(sorted(unknown))}")
    if min(options.megabytes, options.snapshots, options.seconds) < 1:
        flags.error("--megabytes, --snapshots and --seconds must be at least 1")
    rows = []
    figures: dict[str, Any] = {"bench": "pauses", "megabytes": options.megabytes}
    for variant in options.variants or VARIANTS:
        kept = measure(variant, options.megabytes, options.snapshots, options.seconds)
        plain = measure(variant, options.megabytes, 0, min(kept.seconds, LONGEST_BASELINE_SECONDS))
        rows += rows_of(variant, kept, plain)
        figures[variant] = {"with_snapshots": kept._asdict(), "without": plain._asdict()}
    report(
        f"Longest stall of a job with a map of {options.megabytes:,} MB (target: {TARGET_SECONDS:.0f} s)", rows, figures
    )


if __name__ == "__main__":
    main()
