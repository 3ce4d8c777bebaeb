"""The loop of `bench.long_lived` on Ray actors. Each line of the standard input calls a method of `Driver`."""

from __future__ import annotations

import json
import sys
import threading

import programs
import ray

PORT = 8000
ray.init(logging_level="warning")
HOSTS = sorted(node["NodeManagerAddress"] for node in ray.nodes())


def on(host: str) -> dict:
    return {"resources": {f"node:{host}": 0.01}}


@ray.remote(max_concurrency=2, max_restarts=-1)  # it fetches a model while it plays
class Worker(programs.Worker):
    def fetch(self, references: list) -> None:
        self.load(ray.get(references[0]))


@ray.remote(max_restarts=-1)
class Trainer:
    def learn(self, batches: list[str], generation: int) -> bytes:
        return programs.learn(batches, generation)

    def promote(self, generation: int, megabytes: int) -> bytes:
        model = programs.new_model(generation, megabytes)
        programs.record("saved", generation=generation)
        return model


@ray.remote
class Endpoint:
    """Changes its model in place."""

    def __init__(self, host: str, model: bytes) -> None:
        self.generation = programs.generation_of(model)
        threading.Thread(target=programs.server((host, PORT), lambda: self.generation).serve_forever).start()

    def fetch(self, references: list) -> None:
        self.generation = programs.generation_of(ray.get(references[0]))


class Driver:
    """The head is on the first host. The driver and the trainer are on the second, so that they survive it."""

    def __init__(self) -> None:
        self.trainer = Trainer.options(**on(HOSTS[1])).remote()
        self.readers, self.models = [], {}

    def start_workers(self, per_host: int, how: str, trains: bool) -> None:
        workers = [Worker.options(**on(host)).remote(how) for host in HOSTS * per_host]
        self.readers += workers
        threading.Thread(target=self._loop, args=(workers, trains), daemon=True).start()

    def start_endpoint(self) -> None:
        endpoint = Endpoint.options(**on(HOSTS[2])).remote(HOSTS[2], self.models[max(self.models)])
        ray.get(endpoint.__ray_ready__.remote())
        self.readers.append(endpoint)

    def promote(self, generation: int, megabytes: int) -> None:
        self.models[generation] = self.trainer.promote.remote(generation, megabytes)
        ray.wait([self.models[generation]], fetch_local=False)
        programs.record("published", generation=generation)
        self._send(self.models[generation])

    def roll_back(self, generation: int) -> None:
        self._send(self.models[generation])

    def start_program(self) -> None:
        def start() -> None:
            actor = Trainer.remote()
            ray.get(actor.promote.remote(0, 0))

        threading.Thread(target=start, daemon=True).start()

    def _send(self, model: ray.ObjectRef) -> None:
        for reader in self.readers:
            reader.fetch.remote([model])

    def _loop(self, workers: list, trains: bool) -> None:
        playing = {worker.play.remote(): worker for worker in workers}
        batches, training, generation = [], [], 0
        while True:
            (done,), _ = ray.wait([*training, *playing])
            if done in training:
                self._send(training.pop())
            else:
                worker = playing.pop(done)
                try:
                    batches.append(ray.get(done))
                    playing[worker.play.remote()] = worker
                except ray.exceptions.RayActorError:
                    self.readers.remove(worker)
            if trains and not training and len(batches) >= programs.BATCHES_PER_TRAINING:
                generation += 1
                training, batches = [self.trainer.learn.remote(batches, generation)], []


driver = Driver()
for line in sys.stdin:
    method, *arguments = json.loads(line)
    getattr(driver, method)(*arguments)
    programs.record("driver returned")
