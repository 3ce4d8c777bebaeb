"""A training program that saves as Hugging Face's Trainer does: a new folder each time, of which it keeps the last two.

It needs only the standard library, and knows nothing about the cluster. Each rank of a gang saves one shard. The
weights are incompressible, and follow from the previous ones. The program resumes from its newest folder, and
fails unless that has exactly the weights that it saved.

It reports to ``/tmp/NAME.events`` on its host. After save number N of ``--hold N``, it trains without saving until
``/tmp/NAME.go-N`` exists. With ``--pause N``, it deletes no older save until ``/tmp/NAME.delete-N`` exists.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import random
import shutil
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

OUT, KEPT, BLOCK, HEADER = Path("out"), 2, 1_000_000, 256
STEP_SECONDS, FIRST_SEED = 0.25, "0"


def shard_name(rank: int, ranks: int) -> str:
    return f"model-{rank + 1:05}-of-{ranks:05}.safetensors" if ranks > 1 else "model.safetensors"


def next_seed(seed: str) -> str:
    return hashlib.sha256(seed.encode()).hexdigest()


def shard(seed: str, rank: int, megabytes: int, frozen: float) -> Iterator[bytes]:
    """The content of a shard. The share `frozen` at its start is the same in every save."""
    size = megabytes * BLOCK
    header = json.dumps({"weights": {"dtype": "U8", "shape": [size], "data_offsets": [0, size]}})
    yield struct.pack("<Q", HEADER - 8) + header.encode().ljust(HEADER - 8)
    backbone, head = random.Random(f"backbone {rank}"), random.Random(f"{seed} {rank}")
    for block in range(megabytes):
        yield (backbone if block < round(frozen * megabytes) else head).randbytes(BLOCK)


def has_content(file: Path, content: Iterator[bytes]) -> bool:
    with file.open("rb") as stream:
        return all(stream.read(len(block)) == block for block in content) and not stream.read(1)


class Trainer:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.saves, self.seed = options, 0, FIRST_SEED
        self.rank, self.ranks = int(os.environ.get("RANK", "0")), int(os.environ.get("WORLD_SIZE", "1"))
        self.peers: list[socket.socket] = []

    def run(self) -> None:
        self.report("start")
        self.resume()
        self.connect()
        self.barrier()
        self.report("working")
        due = time.monotonic() + min(self.options.seconds, self.options.first_seconds)
        while self.saves < self.options.saves:
            while not self.barrier(time.monotonic() >= due and not self.is_held()):
                time.sleep(STEP_SECONDS)
                print(f"training after save {self.saves}", flush=True)
            due = time.monotonic() + self.options.seconds
            self.save()
        self.report("exit")

    def is_held(self) -> bool:
        return self.saves in self.options.hold and not Path(f"/tmp/{self.options.name}.go-{self.saves}").exists()

    def save(self) -> None:
        self.saves, self.seed = self.saves + 1, next_seed(self.seed)
        folder = OUT / f"checkpoint-{self.saves}"
        folder.mkdir(parents=True, exist_ok=True)
        weights = list(self.content(self.rank))  # from memory, so that the disk fills as fast as under torch.save
        with (folder / shard_name(self.rank, self.ranks)).open("wb") as file:
            file.writelines(weights)
        self.barrier()
        if self.rank == 0:
            state = {"global_step": self.saves, "seed": self.seed, "log_history": []}
            (folder / "trainer_state.json").write_text(json.dumps(state))
        if self.saves in self.options.pause:
            self.report("paused")
            while not Path(f"/tmp/{self.options.name}.delete-{self.saves}").exists():
                time.sleep(STEP_SECONDS)
        for old in self.folders()[:-KEPT]:
            shutil.rmtree(old)
        self.report("saved")

    def resume(self) -> None:
        if not (folders := self.folders()):
            return
        newest = folders[-1]
        self.saves = int(newest.name.partition("-")[2])
        for _ in range(self.saves):
            self.seed = next_seed(self.seed)
        if self.rank == 0 or not self.options.own_shard:
            assert json.loads((newest / "trainer_state.json").read_text())["seed"] == self.seed
        for rank in [self.rank] if self.options.own_shard else range(self.ranks):
            file = newest / shard_name(rank, self.ranks)
            assert has_content(file, self.content(rank)), f"{file} is not what was saved"

    def content(self, rank: int) -> Iterator[bytes]:
        return shard(self.seed, rank, self.options.megabytes // self.ranks, self.options.frozen)

    def folders(self) -> list[Path]:
        return sorted(OUT.glob("checkpoint-*"), key=lambda folder: int(folder.name.partition("-")[2]))

    def connect(self) -> None:
        if self.ranks == 1:
            return
        address, port = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
        if self.rank == 0:
            with socket.create_server(("", port)) as server:
                self.peers = [server.accept()[0] for _ in range(self.ranks - 1)]
        while not self.peers:
            try:
                self.peers = [socket.create_connection((address, port))]
            except OSError:
                time.sleep(STEP_SECONDS)

    def barrier(self, decision: bool = True) -> bool:
        """Wait for all ranks, and return the decision of rank 0. The ranks must be at the same save."""
        for peer in self.peers if self.rank else ():
            peer.sendall(struct.pack("<I", self.saves))
            return bool(peer.recv(1)[0])
        for peer in self.peers:
            assert struct.unpack("<I", peer.recv(4, socket.MSG_WAITALL)) == (self.saves,)
        for peer in self.peers:
            peer.sendall(bytes([decision]))
        return decision

    def report(self, event: str) -> None:
        line = {"event": event, "at": time.time(), "saves": self.saves, "rank": self.rank, "host": socket.gethostname()}
        with Path(f"/tmp/{self.options.name}.events").open("a") as file:
            file.write(json.dumps(line) + "\n")


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("name")
    parser.add_argument("--megabytes", type=int, required=True, help="size of a checkpoint, over all ranks")
    parser.add_argument("--saves", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True, help="time from the start of one save to the next")
    parser.add_argument("--first-seconds", type=float, default=2, help="time until a process saves for the first time")
    parser.add_argument("--frozen", type=float, default=0, help="share of the weights that never changes")
    parser.add_argument("--hold", type=int, action="append", default=[])
    parser.add_argument("--pause", type=int, action="append", default=[])
    parser.add_argument("--own-shard", action="store_true", help="a rank reads only the shard that it wrote")
    Trainer(parser.parse_args()).run()
