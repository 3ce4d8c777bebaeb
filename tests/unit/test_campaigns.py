"""The campaigns' watched paths, and their table in docs/testing.md. ``P2P_REGENERATE=1`` rewrites the table."""

from __future__ import annotations

import os
import re
import subprocess
from fnmatch import filter as matching

import pytest

from tests.support.nodes import ROOT
from tests.tools.campaigns import CAMPAIGNS, EVERYWHERE, GIT, watching

PAGE = ROOT / "docs/testing.md"
BEGIN, END = "<!-- campaigns:begin -->\n", "<!-- campaigns:end -->"


def table() -> str:
    rows = [
        f"| `{name}` | {campaign.adds} | {', '.join(f'`{path}`' for path in campaign.watches)} |"
        for name, campaign in CAMPAIGNS.items()
    ]
    return "\n".join(["| Name | Tests | Watched paths |", "|---|---|---|", *rows, ""])


def test_the_table_in_the_docs_is_up_to_date() -> None:
    before, _, rest = PAGE.read_text().partition(BEGIN)
    found, _, after = rest.partition(END)
    if os.environ.get("P2P_REGENERATE"):
        PAGE.write_text(f"{before}{BEGIN}{table()}{END}{after}")
    else:
        assert found == table(), "regenerate it with P2P_REGENERATE=1"


def test_every_watched_pattern_matches_a_file() -> None:
    listed = subprocess.check_output([*GIT, "ls-files", "--cached", "--others", "--exclude-standard"], text=True)
    patterns = [*EVERYWHERE, *(pattern for campaign in CAMPAIGNS.values() for pattern in campaign.watches)]
    assert [pattern for pattern in patterns if not matching(listed.splitlines(), pattern)] == []


def test_a_campaign_watches_the_files_of_its_own_tests() -> None:
    unwatched = {
        (name, str(file.relative_to(ROOT)))
        for file in ROOT.glob("tests/**/test_*.py")
        for name in re.findall(r'mark\.campaign\("(\w+)"', file.read_text())
        if name not in watching([str(file.relative_to(ROOT))])
    }
    assert unwatched == set()


@pytest.mark.parametrize(
    ("path", "campaigns"),
    [
        ("docs/jobs.md", set()),
        ("p2p/deploy/orders.py", {"fleet"}),
        ("p2p/api/dashboard/app.js", {"browser"}),
        ("coordination/queue/state_machine.py", {"simulator", "crashes", "runbooks", "scale"}),
        ("coordination/jobs/job.py", {"simulator", "crashes", "runbooks", "scale"}),
        ("p2p/worker/agent/heartbeats.py", {"crashes"}),
        ("p2p/cli/commands/fleet.py", {"fleet", "runbooks"}),
        ("pyproject.toml", set(CAMPAIGNS)),
    ],
)
def test_a_change_triggers_the_campaigns_that_watch_it(path: str, campaigns: set[str]) -> None:
    assert watching(["README.md", path]) == campaigns
