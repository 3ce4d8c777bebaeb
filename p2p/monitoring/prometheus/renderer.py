"""Collects the samples of one scrape, checks them against the catalogue, and renders them as text."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.utils import floatToGoString

from p2p.monitoring.prometheus.catalogue import CATALOGUE, FAMILIES, OTHER, Family
from p2p.system.histograms import HistogramSnapshot

Encoder = Callable[[CollectorRegistry], bytes]


class KnownLabels:
    """Limits how many values a label has. The first `limit` values keep their name for as long as this process runs;
    all others become `OTHER`. So a series never changes its name, and there are never more than `limit` + 1.
    Thread-safe."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._known: dict[str, str] = {}
        self._lock = threading.Lock()

    def __call__(self, value: str) -> str:
        known = self._known.get(value)
        if known is not None:
            return known
        with self._lock:
            if len(self._known) < self._limit:
                self._known[value] = value
                return value
        return self._known.get(value, OTHER)

    def known(self) -> list[str]:
        """The values that have a name so far."""
        return list(self._known)


class Renderer:
    """The samples of a page, or of a part of it. Samples with the same name and labels are added up."""

    def __init__(self) -> None:
        self._values: dict[str, dict[tuple[str, ...], float]] = {}
        self._histograms: dict[str, dict[tuple[str, ...], HistogramSnapshot]] = {}

    def add(self, name: str, value: float, *labels: str) -> None:
        family = CATALOGUE[name]
        assert len(labels) == len(family.labels) and family.sort != "histogram", name
        values = self._values.setdefault(name, {})
        values[labels] = values.get(labels, 0.0) + value

    def add_all(self, name: str, values: Iterable[tuple[str, float]]) -> None:
        """Samples of a metric with one label."""
        for label, value in values:
            self.add(name, value, label)

    def add_histogram(self, name: str, snapshot: HistogramSnapshot, *labels: str) -> None:
        family = CATALOGUE[name]
        assert len(labels) == len(family.labels) and family.sort == "histogram", name
        snapshots = self._histograms.setdefault(name, {})
        previous = snapshots.get(labels)
        if previous is not None:
            snapshot = HistogramSnapshot(
                snapshot.bounds,
                tuple(a + b for a, b in zip(previous.cumulative, snapshot.cumulative, strict=True)),
                previous.sum_seconds + snapshot.sum_seconds,
            )
        snapshots[labels] = snapshot

    def merge(self, other: Renderer) -> None:
        """Adds the samples of another part; no two parts have the same metric."""
        assert not (self._values.keys() & other._values.keys() | self._histograms.keys() & other._histograms.keys())
        self._values |= other._values
        self._histograms |= other._histograms

    def families(self) -> list[Metric]:
        """In the catalogue's order."""
        return [self._metric(family) for family in FAMILIES if family.name in self._values | self._histograms]

    def _metric(self, family: Family) -> Metric:
        name, text, labels = family.name, family.help, family.labels
        if family.sort == "histogram":
            histogram = HistogramMetricFamily(name, text, labels=labels)
            for key, (bounds, cumulative, total) in self._histograms[name].items():
                bounds_text = [*map(floatToGoString, bounds), "+Inf"]
                histogram.add_metric(key, list(zip(bounds_text, cumulative, strict=True)), total)
            return histogram
        make: Callable[..., Any] = CounterMetricFamily if family.sort == "counter" else GaugeMetricFamily
        metric = make(name.removesuffix("_total") if family.sort == "counter" else name, text, labels=labels)
        for key, value in self._values[name].items():
            metric.add_metric(key, value)
        assert isinstance(metric, Metric)
        return metric


class _Collected:
    """A collector for `CollectorRegistry` whose metrics have already been collected."""

    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Sequence[Metric]:
        return self._metrics


def text_of(metrics: Sequence[Metric], encoder: Encoder) -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Collected(metrics))
    return encoder(registry)
