"""Which tests are left to the campaigns, and that docs/testing.md tells it. ``P2P_REGENERATE=1`` writes its table."""

from __future__ import annotations

import os

import pytest

from tests.support.nodes import ROOT
from tests.tools.campaigns import CAMPAIGNS, watching

PAGE = ROOT / "docs/testing.md"
BEGIN, END = "<!-- campaigns:begin -->\n", "<!-- campaigns:end -->"


def drawn() -> str:
    rows = [
        f"| `{name}` | {campaign.adds} | {', '.join(f'`{path}`' for path in campaign.watches)} |"
        for name, campaign in CAMPAIGNS.items()
    ]
    return "\n".join(["| name | what it adds | what it watches over |", "|---|---|---|", *rows, ""])


def test_the_table_in_the_docs_is_the_one_in_the_code() -> None:
    before, _, rest = PAGE.read_text().partition(BEGIN)
    found, _, after = rest.partition(END)
    if os.environ.get("P2P_REGENERATE"):
        PAGE.write_text(f"{before}{BEGIN}{drawn()}{END}{after}")
    else:
        assert found == drawn(), "write it anew with P2P_REGENERATE=1"


def test_a_campaign_watches_over_paths_that_exist() -> None:
    gone = [path for campaign in CAMPAIGNS.values() for path in campaign.watches if not any(ROOT.glob(path))]
    assert gone == []


@pytest.mark.parametrize(
    ("path", "campaigns"),
    [
        ("docs/jobs.md", set()),
        ("p2p/deploy/orders.py", {"fleet"}),
        ("p2p/api/dashboard/app.js", {"browser"}),
        ("coordination/queue/state_machine.py", {"simulator", "crashes", "scale"}),
        ("pyproject.toml", set(CAMPAIGNS)),
    ],
)
def test_a_change_calls_for_the_campaigns_that_watch_over_it(path: str, campaigns: set[str]) -> None:
    assert watching(["README.md", path]) == campaigns
