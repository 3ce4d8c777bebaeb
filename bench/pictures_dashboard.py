"""Takes the screenshots docs/images/dashboard-*.png of a real cluster in a real browser.

Five nodes share this machine. Only their GPUs are simulated, by NVML recordings that change over time. The picture of
the Fleet page is from another node, which runs the loop of config/jobs.yaml.

Usage: python -m bench.pictures dashboard fleet
"""

from __future__ import annotations

import copy
import json
import math
import os
import random
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from playwright.sync_api import Browser, Page, expect, sync_playwright

from config.settings import ROOT
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.programs import needs

SETTLE_SECONDS = 360.0  # the period that the charts show
LEARN_SECONDS = 600.0  # likewise, on the Fleet page
STEP_SECONDS = 5.0
WIDTH, HEIGHT = 1280, 860
ARGUMENTS = ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"]
MIB = 1 << 20
SETTINGS = {**QUICK, "work": {"avoid_occupied_gpus": False}}  # the simulated load stands for that of the jobs
# node -> model, how many, MB each, zone
BOXES: dict[str, tuple[str, int, int, str]] = {
    "gpu-01": ("NVIDIA H100 80GB HBM3", 8, 81_559, "berlin"),
    "gpu-02": ("NVIDIA H100 80GB HBM3", 8, 81_559, "berlin"),
    "gpu-03": ("NVIDIA A100-SXM4-40GB", 4, 40_960, "oslo"),
    "gpu-04": ("NVIDIA GeForce RTX 4090", 2, 24_564, "oslo"),
    "cpu-01": ("", 0, 0, "oslo"),
}
TRAIN = """\
#!{python}
import json, os, pathlib, random, sys, time
here, steps, pause = pathlib.Path(os.environ["P2P_JOB_DIR"]), int(sys.argv[1]), float(sys.argv[2])
power = 0.31 + 30 * float(sys.argv[3]) if sys.argv[3:] else 0.31
for step in range(1, steps + 1):
    loss = round(2.9 * step ** -power * random.lognormvariate(0, 0.1), 4)
    (here / "progress.json").write_text(json.dumps(dict(step=step, of=steps, loss=loss)))
    with (here / "reports.jsonl").open("a") as reports:
        print(json.dumps(dict(step=step, loss=loss, accuracy=1 / (1 + loss), at=time.time())), file=reports)
    print("step %5d/%d  loss %.4f" % (step, steps, loss), flush=True)
    if step % 100 == 0:
        for folder in ("P2P_OUTPUT_DIR", "P2P_CHECKPOINT_DIR"):
            pathlib.Path(os.environ[folder], "model.pt").write_bytes(os.urandom(1_500_000))
    time.sleep(pause)
(here / "result.json").write_text(json.dumps(dict(loss=loss, steps=steps)))
"""


class Recordings:
    """Simulated NVML responses for each node, rewritten every few seconds with a different load per GPU."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._stop, self._random = folder, threading.Event(), random.Random(7)
        self._told = json.loads((ROOT / "tests/data/nvml/two_h100.json").read_text())
        self._thread = threading.Thread(target=self._go_on, name="recordings")
        self._shift = {(box, n): self._random.random() * 6 for box, of in BOXES.items() for n in range(of[1])}

    def __enter__(self) -> Recordings:
        self._write(0.0)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def path(self, box: str) -> Path:
        return self._folder / f"{box}.json"

    def _go_on(self) -> None:
        begun = time.monotonic()
        while not self._stop.wait(STEP_SECONDS):
            self._write(time.monotonic() - begun)

    def _write(self, at: float) -> None:
        for box, (model, count, memory_mb, _) in BOXES.items():
            if not count:
                continue
            body = {**self._told, "devices": [self._device(box, n, model, memory_mb, at) for n in range(count)]}
            staged = self.path(box).with_suffix(".new")
            staged.write_text(json.dumps(body))
            staged.replace(self.path(box))

    def _device(self, box: str, n: int, model: str, memory_mb: int, at: float) -> dict[str, Any]:
        device: dict[str, Any] = copy.deepcopy(self._told["devices"][0])
        device["nvmlDeviceGetUUID"] = f"GPU-{box}-{n}"
        device["nvmlDeviceGetName"] = model
        device["nvmlDeviceGetPciInfo"] = {"busId": f"00000000:{n + 16:02X}:00.0"}
        shift = self._shift[box, n]
        epoch = math.sin(at / 75 + shift) > -0.55  # between two epochs it waits for data
        busy = self._random.randint(86, 99) if epoch else self._random.randint(3, 12)
        used = int(memory_mb * (0.52 + 0.04 * shift + 0.05 * math.sin(at / 40 + shift))) if shift < 5 else 0
        memory = device["nvmlDeviceGetMemoryInfo_v2"]
        memory.update(total=memory_mb * MIB, reserved=500 * MIB, used=used * MIB, free=(memory_mb - 500 - used) * MIB)
        device["nvmlDeviceGetUtilizationRates"] = {"gpu": busy if used else 0, "memory": busy // 2}
        device["nvmlDeviceGetTemperature(0)"] = 38 + busy // 3
        return device


@contextmanager
def cluster(folder: Path, recordings: Recordings) -> Iterator[ClusterProcesses]:
    """Five nodes, three of which are voters."""
    made = ClusterProcesses(folder, 0, flags=["--no-populate"], settings=SETTINGS)
    try:
        for at, (name, (_, count, _, zone)) in enumerate(BOXES.items()):
            gpus: dict[str, Any] = {"fixture": str(recordings.path(name))} if count else {"gpus": []}
            offered = {"cpus": 32, "memory_mb": 256_000, "labels": {"zone": zone}, **gpus}
            (folder / f"{name}.yaml").write_text(yaml.safe_dump(offered))
            vote = [] if at < 3 else ["--no-voter"]
            made.make(name, "--resources", str(folder / f"{name}.yaml"), *vote)
        programs = folder / "bin"
        programs.mkdir()
        (programs / "train").write_text(TRAIN.replace("{python}", sys.executable))
        (programs / "train").chmod(0o755)
        for node in made.all:
            node.flags += ["--peers", made.peers()]
            node.environment["PATH"] = f"{programs}:{os.environ['PATH']}"
        yield made.start(voters=3)
    finally:
        made.destroy()


# last line of stderr -> percentage of games that fail with it
FAILURES = {
    "ValueError: the board is full": 4,
    "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate {gib:.2f} GiB": 2,
}


class Work:
    """A sample workload: a few long training jobs, evaluations and many short games, some of which fail."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node
        self._random = random.Random(11)

    def _train(self, name: str, steps: int, pause: float, **more: Any) -> str:
        return self._node.submit(name=name, command=["train", str(steps), str(pause)], **more)

    def begin(self) -> str:
        """Submits the long jobs, and returns the first."""
        gpu = {"gpus": 1, "cpus": 4}
        first = self._train("llama ablation 3", 4000, 0.25, requires=gpu, group="language", kind="training")
        self._train("resnet-50 baseline", 3000, 0.5, requires=gpu, group="vision", kind="training")
        self._train("rl hex7 v12", 3000, 0.5, requires=gpu, group="games", kind="training")
        grid = {"lr": ["0.001", "0.003", "0.01"]}
        self._node.submit(name="vit", command=["train", "3000", "0.5", "{lr}"], grid=grid, group="vision")
        for n in range(3):
            large = {"gpus": 16}
            self._train(f"70B finetune {n + 1}", 500, 1.0, requires=large, group="language", kind="training")
        return first

    def more(self, minute: float) -> None:
        """Submits five seconds' worth of short jobs. Rejections by a busy cluster are ignored."""
        jobs: list[dict[str, Any]] = []
        for n in range(self._random.randint(2, 9)):
            seconds = self._random.uniform(4.0, 40.0)
            command = self._failing() or ["sleep", f"{seconds:.1f}"]
            jobs.append({
                "name": f"hex7 game {int(minute * 100)}-{n}", "command": command, "kind": "selfplay", "group": "games",
                "requires": {"cpus": 2, "gpus": 0}, "max_attempts": 1, "params": {"board": "hex7"},
            })  # fmt: skip
        if self._random.random() < 0.3:
            jobs.append({
                "name": f"eval checkpoint {int(minute * 10)}", "command": ["train", "20", "0.4"], "kind": "evaluation",
                "group": "language", "requires": {"cpus": 4},
            })  # fmt: skip
        self._node.request("POST", "/jobs", {"jobs": jobs})

    def _failing(self) -> list[str] | None:
        """Returns a command that fails with one of `FAILURES`, at the given rates, or None."""
        drawn = self._random.uniform(0, 100)
        for words, share in FAILURES.items():
            if (drawn := drawn - share) < 0:
                return ["sh", "-c", f'echo "{words.format(gib=self._random.uniform(1, 9))}" >&2; exit 1']
        return None


def shoot(page: Page, out: Path, name: str, *, height: int = HEIGHT, full: bool = False) -> Path:
    page.set_viewport_size({"width": WIDTH, "height": height})
    path = out / f"dashboard-{name}.png"
    page.mouse.move(0, 0)
    expect(page.locator("#banners > *")).to_have_count(0, timeout=60_000)
    page.screenshot(path=path, full_page=full)
    page.close()
    return path


def open_page(browser: Browser, node: NodeProcess, where: str) -> Page:
    page = browser.new_page()
    page.set_viewport_size({"width": WIDTH, "height": HEIGHT})
    page.goto(f"{node.url}/dashboard{where}")
    expect(page.locator("#status")).to_have_text("live", timeout=60_000)
    expect(page.locator("#banners > *")).to_have_count(0, timeout=60_000)  # a busy machine's leader may be late
    if where == "#/cluster":
        expect(page.locator(".reasons li").first).to_be_visible(timeout=60_000)
    page.wait_for_timeout(8_000)  # some pages make further requests
    return page


def compared(page: Page, out: Path) -> Path:
    """Captures the comparison of all listed jobs."""
    page.get_by_label("Select all listed jobs").check()
    page.get_by_role("link", name="Compare").click()
    page.get_by_label("Log scale").check()
    page.get_by_label("Smoothing").fill("0.9")
    expect(page.locator(".line.raw").first).to_be_attached()
    return shoot(page, out, "compare", height=480, full=True)


def fleet(out: Path) -> list[Path]:
    """Lets a node with the shipped definition learn, and takes the screenshot of its Fleet page."""
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name, NodeProcess(Path(name)) as node:
        time.sleep(LEARN_SECONDS)
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=needs("chromium"), args=ARGUMENTS)
            page = open_page(browser, node, "#/fleet")
            expect(page.locator(".marks .promotion").first).to_be_attached(timeout=60_000)
            made = shoot(page, out, "fleet", height=480, full=True)
            browser.close()
    return [made]


def dashboard(out: Path) -> list[Path]:
    """Takes all screenshots, and returns their paths."""
    made: list[Path] = []
    out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name, Recordings(Path(name)) as recordings:
        folder = Path(name)
        with cluster(folder, recordings) as boxes:
            leader = boxes.leader()
            here = next(node for node in boxes.followers() if node.node_id.startswith("gpu-0"))
            work = Work(leader)
            first = work.begin()
            boxes["gpu-04"].request("POST", "/nodes/gpu-04/drain", {"reason": "a new power supply"})
            begun = time.monotonic()
            while (gone := time.monotonic() - begun) < SETTLE_SECONDS:
                work.more(gone / 60)
                time.sleep(STEP_SECONDS)
            wait_until(lambda: leader.job(first)["state"] == "running")
            with sync_playwright() as playwright:
                browser = playwright.chromium.launch(executable_path=needs("chromium"), args=ARGUMENTS)
                made.append(shoot(open_page(browser, here, "#/cluster"), out, "cluster"))
                made.append(compared(open_page(browser, here, "#/jobs?group=vision"), out))
                made.append(shoot(open_page(browser, here, f"#/jobs/{first}"), out, "job", height=560))
                wait_until(lambda: not leader.request("GET", "/jobs?kind=selfplay&state=running")[1]["jobs"])
                made.append(shoot(open_page(browser, here, "#/"), out, "light", height=612))
                browser.close()
    return made
