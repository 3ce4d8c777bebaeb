"""The Prometheus queries in the files of config/monitoring/."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import yaml

from config.settings import ROOT

MONITORING: Path = ROOT / "config/monitoring"


def _rules() -> list[dict[str, Any]]:
    groups = yaml.safe_load((MONITORING / "p2p.rules.yml").read_text(encoding="utf-8"))["groups"]
    return [rule for group in groups for rule in group["rules"]]


def rule_queries() -> list[str]:
    return [rule["expr"] for rule in _rules()]


def recorded() -> set[str]:
    """The names of the recording rules."""
    return {rule["record"] for rule in _rules() if "record" in rule}


def dashboard_queries() -> list[str]:
    """The queries of all panels, with Grafana's variables substituted."""
    board = json.loads((MONITORING / "grafana-dashboard.json").read_text(encoding="utf-8"))
    queries = [target["expr"] for panel in board["panels"] for target in panel.get("targets", ())]
    filled = [
        query.replace("$__rate_interval", "1m").replace("$cluster", ".*").replace("$instance", ".*")
        for query in queries
    ]
    assert queries and not any("$" in query for query in filled)
    return filled


def metrics_in(query: str) -> set[str]:
    """The metric names in a PromQL query. A ``_bucket`` series counts as its histogram."""
    bare = re.sub(r'"[^"]*"', "", query)
    bare = re.sub(r"\{[^}]*\}", "", bare)  # labels
    bare = re.sub(r"\b(by|on|without|ignoring)\s*\([^)]*\)", "", bare)
    found = re.findall(r"\b((?:p2p|process|python)[_:][\w:]+|up)\b", bare)
    return {re.sub(r"_bucket$", "", name) for name in found}
