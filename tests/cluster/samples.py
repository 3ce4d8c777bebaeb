"""Helpers that read a node's ``/metrics``."""

from __future__ import annotations

import subprocess

from prometheus_client.parser import text_string_to_metric_families as parse

from p2p.monitoring.prometheus.catalogue import FAMILIES
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs

Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


def page(node: NodeProcess) -> str:
    status, headers, text = node.exchange("GET", "/metrics")
    assert status == 200 and headers["content-type"].startswith("text/plain; version=0.0.4")
    return str(text)


def samples(node: NodeProcess) -> Samples:
    """(name, labels) -> value."""
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in parse(page(node))
        for sample in family.samples
    }


def of(told: Samples, name: str, **labels: str) -> float:
    """The sum of the samples that have these labels, or 0 if there are none."""
    wanted = set(labels.items())
    return sum(n for (its, has), n in told.items() if its == name and wanted <= set(has))


def value(node: NodeProcess, name: str, **labels: str) -> float:
    return of(samples(node), name, **labels)


def names(told: Samples) -> set[str]:
    """The names of the catalogue's metric families that appear in the samples."""
    there = {name for name, _ in told}
    return {
        family.name
        for family in FAMILIES
        if family.name in there or (family.sort == "histogram" and f"{family.name}_bucket" in there)
    }


def never_down(before: Samples, after: Samples) -> None:
    counters = {key: n for key, n in before.items() if key[0].endswith(("_total", "_count", "_sum", "_bucket"))}
    down = {key: (n, after.get(key)) for key, n in counters.items() if after.get(key, -1.0) < n}
    assert not down, "counters decreased or disappeared"


def promtool_is_content(node: NodeProcess) -> None:
    done = subprocess.run(
        [needs("promtool"), "check", "metrics"], input=page(node).encode(), capture_output=True, timeout=HUNG
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")
