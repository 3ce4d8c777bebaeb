"""Describes the components of a job, from the record of its first component."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coordination.jobs.received import AnyRecord
from coordination.jobs.states import FINISHED
from coordination.wording import few, plain

if TYPE_CHECKING:
    from coordination.jobs.records import ComponentRow


def counts(row: ComponentRow) -> str:
    """``28 running, 2 pending``. Copies are cancelled whenever their job ends, so that is called stopped."""
    words = {"cancelled": "stopped", "claimed": "starting"}
    return ", ".join(f"{n} {words.get(state, state)}" for state, n in row["counts"].items())


def brief(record: AnyRecord) -> str:
    """The components after the first, for a list."""
    return "; ".join(f"{row['name']}: {counts(row)}" for row in record.get("components", ())[1:])


def line(row: ComponentRow, *, with_why: bool = True) -> str:
    """``players: 28 running, 2 pending (n1, n2); players.7: no node has a free GPU``."""
    nodes = f" ({few(row['nodes'], 5)})" if row["nodes"] else ""
    why = f"; {row['name']}{row['copy'].removeprefix(row['id'])}: {row['why']}" if with_why and "why" in row else ""
    return plain(f"{row['name']}: {counts(row)}{nodes}{why}")


def only_server_left(record: AnyRecord) -> str:
    """The notice for a job whose first component has `ports`, and has outlasted all the others. Otherwise empty."""
    others = record.get("components", ())[1:]
    field = record.get("component")
    if not (others and field and field["ports"]) or record["state"] != "running" or record.get("storing"):
        return ""
    if any(state not in FINISHED for row in others for state in row["counts"]):
        return ""
    clients = others[0]["name"] if len(others) == 1 else "its clients"
    return (
        f"only {field['name']} is left, and the job runs until it exits (or: p2pctl cancel {record['number']}). "
        f"A job ends with its first component, so put {clients} first if {field['name']} never exits"
    )


def lines(record: AnyRecord) -> list[str]:
    """A line for each component, and for each of their warnings. The record itself has the first one's reason."""
    rows = record.get("components", ())
    found = [line(row, with_why=row["id"] != record["id"]) for row in rows]
    if notice := only_server_left(record):
        found.append(notice)
    return found + [plain(f"warning: {row['name']}: {warning}") for row in rows for warning in row["warnings"]]
