"""The Pools page, with a real pool."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import expect

from tests.browser.conftest import MARKUP, Watched, serious
from tests.support.nodes import node_offering
from tests.support.pools.scripted_pool import add_pool, run_on_pool


def test_page_shows_machines_limits_errors_and_costs(watch: Callable[..., Watched], tmp_path: Path) -> None:
    with node_offering(tmp_path, {"cpus": 1, "memory_mb": 1_000, "gpus": []}) as node:
        add_pool(node, "rented", tmp_path / "rented", budget=10_000)
        failing = {"up": "false", "down": "true", "list": f"cat >&2 <<'END'\n{MARKUP}{'x' * 200}\nEND\nexit 1"}
        add_pool(node, "broken", tmp_path / "broken", options=failing, resources={"cpus": 0.5})
        job, machine = run_on_pool(node, user="ann", name=MARKUP)
        watched = watch(node, "#/pools")
        page = watched.page
        rented = page.get_by_role("region", name="Pool rented")
        expect(rented).to_contain_text(re.compile(r"[\d.]+ of 10,000.00 spent"))
        expect(rented).to_contain_text("This pool is limited to 1 node")
        expect(rented.get_by_role("link", name=machine)).to_be_visible()
        expect(page.get_by_role("region", name="Pool broken")).to_contain_text(MARKUP)
        costs = page.get_by_role("region", name="Costs")
        expect(costs.locator("tbody th")).to_have_text(["ann", "(idle)", "Total"])
        page.get_by_label("Sum by").select_option("job")
        expect(costs.get_by_role("link", name=MARKUP)).to_have_attribute("href", f"#/jobs/{job}")
        page.set_viewport_size({"width": 320, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") <= 320
        assert serious(page) == []
