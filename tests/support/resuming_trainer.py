"""A deterministic training program that reports its values in any of the supported ways. Standard library only.

As a script it takes the JSON arguments of `Trainer`, and pauses where a test wants to interrupt it (`Gates`).
"""

import json
import os
import struct
import sys
import time
from pathlib import Path

SOURCES = (
    *("printed", "printed with step", "reports", "reports with step"),
    *("csv with step", "tensorboard with step", "trainer_state with step"),
)


def patterns(source):
    if not source.startswith("printed"):
        return {}
    return {"val": r"val (\S+)"} | ({"epoch": r"epoch (\d+)"} if "step" in source else {})


class Trainer:
    """Saves every `every` epochs, and keeps its best model. With `saves_first`, it reports a value after the save."""

    def __init__(self, source, values, every=1, saves_first=False, resumes=True, out="out", job_dir=None):
        self.source, self.values, self.every, self.saves_first = source, values, every, saves_first
        self.out, self.job_dir = Path(out), Path(job_dir or os.environ["P2P_JOB_DIR"])
        self.out.mkdir(parents=True, exist_ok=True)
        state = self.out / "last.ckpt"
        self.seen = json.loads(state.read_text()) if resumes and state.exists() else []
        self.events = self.out / f"events.out.tfevents.{time.time_ns()}"
        self.print = lambda line: print(line, flush=True)

    def run(self):
        """Yields its position wherever an interruption loses no report."""
        for epoch in range(len(self.seen) + 1, len(self.values) + 1):
            self.seen.append(self.values[epoch - 1])
            if not self.saves_first:
                self.report(epoch)
                yield epoch - 0.5
            if epoch % self.every == 0 or epoch == len(self.values):
                self.save(epoch)
            if self.saves_first:
                self.report(epoch)
            yield epoch

    def save(self, epoch):
        files = {"best.pt": min(self.seen), "last.ckpt": self.seen}
        if self.source.startswith("trainer_state"):
            log = [{"step": step, "val": value} for step, value in enumerate(self.seen, 1)]
            files = {f"checkpoint-{epoch}/trainer_state.json": {"log_history": log}, **files}
        for name, content in files.items():
            (self.out / name).parent.mkdir(exist_ok=True)
            (self.out / "draft.tmp").write_text(json.dumps(content))
            (self.out / "draft.tmp").replace(self.out / name)

    def report(self, epoch):
        kind, value = self.source.split()[0], self.seen[-1]
        numbers = ({"epoch": epoch} if "step" in self.source else {}) | {"val": value}
        if kind == "printed":
            self.print(f"epoch {epoch} val {value}")
        elif kind == "reports":
            append(self.job_dir / "reports.jsonl", json.dumps(numbers).encode() + b"\n")
        elif kind == "csv":
            rows = [numbers.values()] if (self.out / "metrics.csv").exists() else [numbers, numbers.values()]
            append(self.out / "metrics.csv", "".join(",".join(map(str, row)) + "\n" for row in rows).encode())
        elif kind == "tensorboard":
            append(self.events, event(epoch, value))


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


def event(step, value):
    """A TFRecord with the scalar "val". The step must be below 128."""
    scalar = b"\x0a\x03val\x15" + struct.pack("<f", value)
    summary = bytes([0x0A, len(scalar)]) + scalar
    body = b"\x09" + struct.pack("<d", time.time()) + bytes([0x10, step, 0x2A, len(summary)]) + summary
    return b"".join(part + checksum(part) for part in (struct.pack("<Q", len(body)), body))


def checksum(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    crc ^= 0xFFFFFFFF
    return struct.pack("<I", (((crc >> 15) | (crc << 17)) + 0xA282EAD8) % 2**32)


class Gates:
    """The program pauses at the position of each gate that is still closed. A command to crash opens a gate too."""

    def __init__(self, folder, job):
        self.folder, self.job = Path(folder), job

    def file(self, number, what):
        return self.folder / f"{self.job}.{number}.{what}"

    def is_open(self, number):
        return self.file(number, "go").exists() or self.file(number, "crash").exists()

    def reach(self, position, positions):
        for number, gate in enumerate(positions):
            if gate <= position and not self.is_open(number):
                self.file(number, "reached").touch()
                while not self.is_open(number):
                    time.sleep(0.2)
                if self.file(number, "crash").exists():
                    sys.exit(1)


if __name__ == "__main__":
    arguments = json.loads(Path(sys.argv[1]).read_text())
    gates, stops = Gates(Path(sys.argv[1]).parent, os.environ["P2P_JOB_ID"]), arguments.pop("gates")
    for reached in Trainer(**arguments).run():
        gates.reach(reached, stops)
