"""Generates every picture in docs/images: ``python -m bench.pictures [diagrams] [top] [dashboard] [fleet]``.

For docs/images/top.svg, five nodes with simulated GPUs (``--resources``) run jobs that report progress, and the drawing
code of `p2pctl cluster top` renders their responses. Only the GPUs are simulated. The nodes share this machine, so they
all show the same CPU and memory use.
"""

from __future__ import annotations

import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from io import StringIO
from pathlib import Path
from typing import Any

import yaml
from rich.console import Console, Group
from rich.terminal_theme import TerminalTheme

from bench.pictures_diagrams import diagrams
from config.settings import ROOT
from p2p.cli.top import draw
from p2p.cli.top.fetch import Fetcher
from p2p.cli.top.view import JOBS, TopView
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until

WIDTH, HEIGHT = 124, 31
SETTLE_SECONDS = 75.0  # a full minute of finished jobs, and several node samples (one every ten seconds)
THEME = TerminalTheme(
    (13, 17, 23),
    (201, 209, 217),
    [
        (33, 38, 45), (248, 113, 105), (86, 211, 100), (227, 179, 65), (88, 166, 255), (188, 140, 255), (57, 197, 207),
        (177, 186, 196),
    ],
    [
        (110, 118, 129), (255, 161, 152), (126, 231, 135), (242, 204, 96), (121, 192, 255), (210, 168, 255),
        (86, 212, 221), (240, 246, 252),
    ],
)  # fmt: skip
FONTS = "ui-monospace, SFMono-Regular, Menlo, Consolas, DejaVu Sans Mono, monospace"
SETTINGS = {**QUICK, "work": {"avoid_occupied_gpus": False}}  # the simulated load stands for that of the jobs
# node -> model, count, MB each, memory held by others, per cent busy
BOXES: dict[str, tuple[str, int, int, int, float]] = {
    "gpu-01": ("NVIDIA H100 80GB", 8, 81_559, 52_000, 91.0),
    "gpu-02": ("NVIDIA H100 80GB", 8, 81_559, 31_000, 64.0),
    "gpu-03": ("NVIDIA A100-SXM4-40GB", 4, 40_960, 12_000, 38.0),
    "gpu-04": ("NVIDIA GeForce RTX 4090", 2, 24_564, 2_000, 7.0),
    "cpu-01": ("", 0, 0, 0, 0.0),
}
TRAIN = """
import json, os, pathlib, sys, time
here, steps, pause = pathlib.Path(os.environ["P2P_JOB_DIR"]), int(sys.argv[1]), float(sys.argv[2])
for step in range(1, steps + 1):
    (here / "progress.json").write_text(json.dumps({"step": step, "of": steps}))
    print("step", step, "of", steps, flush=True)
    time.sleep(pause)
"""


@contextmanager
def cluster(folder: Path) -> Iterator[ClusterProcesses]:
    """Five nodes, three of which are voters."""
    made = ClusterProcesses(folder, 0, flags=["--no-populate"], settings=SETTINGS)
    try:
        for at, (name, (model, count, memory, used, busy)) in enumerate(BOXES.items()):
            gpus = [
                {
                    "model": model,
                    "memory_mb": memory,
                    "memory_used_mb": used,
                    "utilization": busy,
                    "uuid": f"{name}-{n}",
                }
                for n in range(count)
            ]
            offered = {"cpus": 32, "memory_mb": 256_000, "gpus": gpus, "labels": {"zone": "eu"}}
            (folder / f"{name}.yaml").write_text(yaml.safe_dump(offered))
            vote = [] if at < 3 else ["--no-voter"]
            made.make(name, "--resources", str(folder / f"{name}.yaml"), *vote)
        for node in made.all:
            node.flags += ["--peers", made.peers()]
        made.start().wait_voters(3, seconds=90)
        yield made
    finally:
        made.destroy()


def work(node: NodeProcess, folder: Path) -> None:
    """Submits jobs of several kinds and lengths, some of which must wait for capacity."""
    script = folder / "train.py"
    script.write_text(TRAIN)

    def job(name: str, steps: int, pause: float, **more: Any) -> None:
        node.submit(name=name, command=[sys.executable, str(script), str(steps), str(pause)], **more)

    for n, (name, steps) in enumerate((("resnet-50 baseline", 400), ("llama ablation 3", 900), ("rl hex5 v7", 250))):
        job(name, steps, 0.9 + n / 10, requires={"gpus": 2, "gpu_model": "H100|A100", "cpus": 4}, max_attempts=3)
    for n in range(4):
        job(f"eval checkpoint {n + 1}", 100 + 40 * n, 1.0, requires={"gpus": 1, "cpus": 2}, group="eval")
    job("tokenize shard 17", 120, 1.1, requires={"cpus": 8})
    job("tokenize shard 18", 160, 1.1, requires={"cpus": 8})
    for n in range(3):
        job(f"70B finetune {n}", 500, 1.0, requires={"gpus": 8, "gpu_memory_mb": 70_000})
    for n in range(6):
        job(f"arena match {n + 1}", 60 + 25 * n, 1.3, requires={"cpus": 4}, kind="command", group="arena")
    for n in range(60):
        job(f"selfplay {n}", 1, 0.5 + n % 3, requires={"cpus": 1}, priority=20)


def top(out: Path) -> list[Path]:
    """Renders one frame of `p2pctl cluster top`."""
    with tempfile.TemporaryDirectory() as name, cluster(Path(name)) as made:
        folder, node = Path(name), made["gpu-01"]
        work(node, folder)
        wait_until(lambda: node.request("GET", "/work_queue_status")[1]["by_state"]["running"] >= 8, seconds=60)
        node.request("POST", "/nodes/gpu-04/drain", {"reason": "a new power supply"})
        fetcher = Fetcher(node.url, None, interval=1.0)
        begun = time.monotonic()
        while time.monotonic() - begun < SETTLE_SECONDS:  # fills the per-minute completion counts
            for n in range(6):
                node.submit(name=f"selfplay late {n}", command=["true"], requires={"cpus": 1}, priority=20)
            time.sleep(3)
        state = fetcher.once()
        view = TopView(focus=JOBS, orders={"nodes": "name", "jobs": "time"})
        shot = Console(
            width=WIDTH, height=HEIGHT, record=True, file=StringIO(), force_terminal=True, color_system="truecolor"
        )
        shot.print(Group(*draw.frame(view, state, WIDTH, HEIGHT, now=time.monotonic())), end="")
        out.mkdir(parents=True, exist_ok=True)
        svg = shot.export_svg(title="p2pctl cluster top", theme=THEME, unique_id="top")
        svg = re.sub(r"@font-face \{.*?\}", "", svg, flags=re.DOTALL)
        svg = svg.replace("Fira Code, monospace", FONTS)  # an embedded SVG cannot load fonts
        (out / "top.svg").write_text("\n".join(line.rstrip() for line in svg.splitlines()) + "\n", encoding="utf-8")
        return [out / "top.svg"]


def dashboard(out: Path) -> list[Path]:
    """See `bench.pictures_dashboard`."""
    from bench.pictures_dashboard import dashboard  # a browser is not needed for the others

    return dashboard(out)


def fleet(out: Path) -> list[Path]:
    """See `bench.pictures_dashboard`. It takes ten minutes."""
    from bench.pictures_dashboard import fleet

    return fleet(out)


PICTURES = {"diagrams": diagrams, "top": top, "dashboard": dashboard, "fleet": fleet}


def main(words: list[str]) -> int:
    """Generates the named pictures, or all of them."""
    for word in words or list(PICTURES):
        if word not in PICTURES:
            print(f"there is no picture {word!r}; there are: {', '.join(PICTURES)}", file=sys.stderr)
            return 2
        for path in PICTURES[word](ROOT / "docs/images"):
            print(path.relative_to(ROOT))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
