"""The resource attributes of exported traces, and the counting of dropped ones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from config.settings import TracingSettings
from coordination.events import Event
from coordination.events import EventType as E
from p2p.monitoring.tracing import TraceExporter


def tracer(leads: bool = True) -> TraceExporter:
    def none(jobs: Sequence[str]) -> list[dict[str, Any]]:
        return []

    return TraceExporter(
        TracingSettings(otlp_endpoint="http://127.0.0.1:4318"), "n1", "1.2", leads=lambda: leads, records=none
    )


def test_otel_variables_set_the_resource_attributes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SERVICE_NAME", "training")
    monkeypatch.setenv("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=lab,service.instance.id=box")
    told = tracer().resource.attributes
    assert told["service.name"] == "training"
    assert told["service.instance.id"] == "box"
    assert told["deployment.environment"] == "lab"
    assert told["service.version"] == "1.2"


def test_default_service_name_and_instance(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OTEL_SERVICE_NAME", raising=False)
    monkeypatch.delenv("OTEL_RESOURCE_ATTRIBUTES", raising=False)
    told = tracer().resource.attributes
    assert (told["service.name"], told["service.instance.id"]) == ("p2p-orchestrator", "n1")


@pytest.mark.parametrize("leads", [True, False])
def test_only_a_leader_counts_traces_dropped_from_a_full_buffer(monkeypatch: pytest.MonkeyPatch, leads: bool) -> None:
    """A follower buffers them only in case it becomes leader, so dropping them loses nothing."""
    monkeypatch.setattr("p2p.monitoring.tracing.MAX_WAITING", 3)
    full = tracer(leads)
    full.on_events([(n, Event(E.WORK_COMPLETED, n, {"job": f"j{n}"})) for n in range(8)])
    assert full.ends == {"sent": 0, "dropped": 5 if leads else 0, "failed": 0}
    assert [job for _, job in full._waiting] == ["j5", "j6", "j7"]
