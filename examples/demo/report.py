"""The demo's results: a table, and an HTML page with learning curves and a replay of one game."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rich.table import Table

Json = dict[str, Any]
WIDTH, HEIGHT, EDGE = 560, 220, 44  # of a curve, in pixels
PAGE = Path(__file__).with_name("report.html")


def versions_table(result: Json) -> Table:
    """The ratings of the network's versions, as computed by the last turn."""
    table = Table(title="Each version against the others")
    for column in ("after", "Elo", "right in known positions"):
        table.add_column(column, justify="right")
    for row in result.get("ratings", ()):
        name = f"turn {row['version']}" if row["version"] else "no turn"
        table.add_row(name, f"{row['elo']:+d} ± {row['error']}", f"{row['accuracy']:.0%}")
    return table


def summary(turns: Sequence[Json]) -> Json:
    """The output of ``--json``. Values that only the last turn computes are null until then."""
    last: Json = turns[-1] if turns else {}
    return {
        "newest_against_first": last.get("newest_against_first"),
        "first_accuracy": last.get("first_accuracy"),
        "newest_accuracy": last.get("newest_accuracy", last.get("accuracy")),
        "games": last.get("games", 0),
        "versions": last.get("versions", 0),
    }


def write_page(file: Path, turns: Sequence[Json]) -> None:
    """`turns`: the results of the jobs that improved the network."""
    last = turns[-1]
    right = [(0, last["first_accuracy"])] if "first_accuracy" in last else []
    right += [(turn["games"], turn["accuracy"]) for turn in turns]
    games = {turn["turn"]: turn["games"] for turn in turns} | {0: 0}
    ratings = last.get("ratings", ())
    elo = [(games[row["version"]], row["elo"]) for row in ratings]
    page = PAGE.read_text(encoding="utf-8")
    for name, value in {
        "accuracy": curve([(x, 100 * y) for x, y in right], unit="%", step=50),
        "elo": curve(elo, [row["error"] for row in ratings], step=200),
        "moves": json.dumps(last.get("sample_game", [])),
    }.items():
        page = page.replace(f"<!--{name}-->", value)
    file.write_text(page, encoding="utf-8")


def curve(points: Sequence[tuple[float, float]], errors: Sequence[float] = (), *, unit: str = "", step: int) -> str:
    """An SVG line chart over the number of games, with a grid line every `step` on the y axis."""
    if not points:
        return "<p>not yet</p>"
    errors = errors or [0.0] * len(points)
    low = min(0, *(math.floor((y - error) / step) for (_, y), error in zip(points, errors, strict=True))) * step
    high = max(2, *(math.ceil((y + error) / step) for (_, y), error in zip(points, errors, strict=True))) * step
    most = max(1.0, *(x for x, _ in points))

    def place(x: float, y: float) -> tuple[float, float]:
        across = EDGE + x / most * (WIDTH - 2 * EDGE)
        return round(across, 1), round(HEIGHT - EDGE / 2 - (y - low) / (high - low) * (HEIGHT - EDGE), 1)

    drawn = []
    for mark in range(low, high + 1, step):
        left, height = place(0, mark)
        right, _ = place(most, mark)
        drawn.append(f'<path class="grid" d="M{left} {height}H{right}"/>')
        drawn.append(f'<text x="{left - 6}" y="{height + 4}" text-anchor="end">{mark}{unit}</text>')
    for x in (0.0, most):
        across, _ = place(x, low)
        drawn.append(f'<text x="{across}" y="{HEIGHT - 4}" text-anchor="middle">{x:,.0f} games</text>')
    line = " ".join("{} {}".format(*place(x, y)) for x, y in points)
    drawn.append(f'<polyline points="{line}"/>')
    for (x, y), error in zip(points, errors, strict=True):
        (across, top), (_, bottom), (_, height) = place(x, y + error), place(x, y - error), place(x, y)
        drawn.append(f'<path class="error" d="M{across} {top}V{bottom}"/><circle cx="{across}" cy="{height}" r="3.5"/>')
    return f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img">{"".join(drawn)}</svg>'
