"""The spot mark, from the inventory and the command line to the tables of ``p2pctl``."""

from __future__ import annotations

from pathlib import Path

from p2p.cli.output import queue as show_queue
from p2p.cli.output.terminal import Table
from p2p.deploy import inventory


def test_inventory_marks_hosts_as_spot(tmp_path: Path) -> None:
    file = tmp_path / "hosts.yaml"
    file.write_text("defaults: {spot: true}\nhosts:\n  a: {address: 127.0.0.1, spot: false}\n  b: 127.0.0.2\n")
    fleet = inventory.load(file)
    assert [fleet.checked(host).spot for host in fleet.hosts] == [False, True]


def test_nodes_table_shows_the_spot_mark() -> None:
    node = {"role": "worker", "state": "alive", "running_jobs": 0}
    table = show_queue.nodes({"nodes": {"a": node, "b": node | {"spot": True}}})[0]
    assert isinstance(table, Table)
    assert [row[2] for row in table.rows] == ["alive", "alive, spot"]


def test_nodes_table_omits_pool_nodes_that_stopped_as_planned() -> None:
    node = {"role": "worker", "state": "dead", "running_jobs": 0, "pool": "rented"}
    rows = {"crashed": node, "deleted": node | {"leaving": True}, "stopped": node | {"state": "left"}}
    (table,) = show_queue.nodes({"nodes": rows})
    assert isinstance(table, Table)
    assert [row[0] for row in table.rows] == ["crashed"]
