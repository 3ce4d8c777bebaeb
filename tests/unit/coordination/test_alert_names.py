"""Stable names for alerts that a script raises repeatedly."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coordination import alerts


@pytest.mark.parametrize(
    ("name", "lasting"),
    [
        ("queue stalled for 312s", "queue stalled for …s"),
        ("queue stalled for 5.2 minutes", "queue stalled for … minutes"),
        ("disk 93% full, 12.5 GB left", "disk …% full, … GB left"),
        ("box 12 is gone", "box 12 is gone"),
        ("node_dead:gpu-3", "node_dead:gpu-3"),
        ("gpu_hot:h100-80G-2", "gpu_hot:h100-80G-2"),
    ],
)
def test_changing_numbers_in_a_name_do_not_create_a_new_alert(
    name: str, lasting: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = []
    backend = SimpleNamespace(call=lambda what, **told: asked.append((what, told["name"])))
    monkeypatch.setattr(alerts.live, "backend", lambda: backend)
    alerts.emit_alert(name)
    alerts.clear_alert(name)
    assert asked == [("raise_alert", lasting), ("clear_alert", lasting)]
