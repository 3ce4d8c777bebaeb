"""The programs of the loop, which run on the lab's machines. They use only files, and know nothing of a cluster.

Each appends its events to a file that all machines share. A model is a line with its generation, and random bytes.
"""

from __future__ import annotations

import json
import os
import secrets
import sys
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

EVENTS, STOP_ASKING = Path("/shared/events"), Path("/shared/stop-asking")
IMPORT_SECONDS, WORK_SECONDS = 4.0, 0.5
ENDPOINT_START_SECONDS, ANSWER_SECONDS, PATIENCE_SECONDS = 1.0, 0.05, 30.0
CLIENTS, BATCHES_PER_TRAINING, BATCH_BYTES = 4, 8, 20_000


def record(event: str, **details: object) -> None:
    with EVENTS.open("a") as file:
        file.write(json.dumps({"event": event, "at": time.time(), **details}) + "\n")


def compute(seconds: float) -> None:
    until = time.thread_time() + seconds
    while time.thread_time() < until:
        sum(range(10_000))


def generation_of(model: bytes) -> int:
    return int(model[: model.index(b"\n")])


class Worker:
    """`how` is "compute" or "sleep"."""

    def __init__(self, how: str) -> None:
        self._spend: Callable[[float], None] = compute if how == "compute" else time.sleep
        self._name = secrets.token_hex(4)
        self._spend(IMPORT_SECONDS)

    def load(self, model: bytes) -> None:
        record("loaded", worker=self._name, generation=generation_of(model))

    def play(self) -> str:
        self._spend(WORK_SECONDS)
        batch = secrets.token_hex(8)
        record("played", worker=self._name, batch=batch)
        return json.dumps({"batch": batch, "text": secrets.token_hex(BATCH_BYTES // 2)})


def new_model(generation: int, megabytes: int) -> bytes:
    return b"%d\n" % generation + os.urandom(megabytes * 1_000_000)


def learn(batches: list[str], generation: int) -> bytes:
    """Returns a model of 1 MB."""
    began = time.time()
    time.sleep(WORK_SECONDS)
    record("trained", began=began, generation=generation, batches=[json.loads(batch)["batch"] for batch in batches])
    return new_model(generation, 1)


def server(address: tuple[str, int], generation: Callable[[], int]) -> ThreadingHTTPServer:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            time.sleep(ANSWER_SECONDS)
            body = b"%d" % generation()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    time.sleep(ENDPOINT_START_SECONDS)
    return ThreadingHTTPServer(address, Handler)


# -- commands ----------------------------------------------------------------------------------------------------------


def rollout(how: str, batches: str = "") -> None:
    worker, loaded = Worker(how), None
    Path("batches").mkdir(exist_ok=True)
    for number in range(int(batches)) if batches else count():
        if (newest := max(Path("policies").glob("*/model"), default=None)) and newest != loaded:
            worker.load((loaded := newest).read_bytes())
        Path(f"batches/{number}.jsonl").write_text(worker.play())


def train() -> None:
    previous = Path("previous/model")
    generation = generation_of(previous.read_bytes()) + 1 if previous.exists() else 1
    batches = [file.read_text() for file in Path("batches").glob("*/batches/*.jsonl")]
    Path("model").write_bytes(learn(batches, generation))


def promote(generation: str, megabytes: str) -> None:
    Path("model").write_bytes(new_model(int(generation), int(megabytes)))
    record("saved", generation=int(generation))


def serve(path: str) -> None:
    generation = generation_of(Path(path).read_bytes())
    server(("127.0.0.1", 0), lambda: generation).serve_forever()


def ask(url: str) -> None:
    """Never repeats a request."""

    def client(_: int) -> None:
        while not STOP_ASKING.exists():
            began = time.time()
            try:
                with urllib.request.urlopen(url, timeout=PATIENCE_SECONDS) as response:
                    record("answered", began=began, generation=int(response.read()))
            except (OSError, HTTPException, ValueError) as error:
                record("failed", began=began, error=repr(error))
                time.sleep(ANSWER_SECONDS)

    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(client, range(CLIENTS)))


if __name__ == "__main__":
    commands: list[Callable[..., None]] = [rollout, train, promote, serve, ask]
    {command.__name__: command for command in commands}[sys.argv[1]](*sys.argv[2:])
