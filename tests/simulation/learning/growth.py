"""The oracle's rule that no table grows with the age of a fleet.

`deadlines` bounds the jobs and versions. Every other row must belong to one of them, expire, or fit a fixed limit.
Only a user's roll-backs and drops leave rows for good: one for the request, and one for each version that it took.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from coordination.reads.reader import QueueReader
from tests.simulation.learning.ledger import DROPPED, EXPIRED, WITHDRAWN, Ledger
from tests.simulation.learning.scenario import DAY, HOUR
from tests.simulation.world import Violation

FIXED_ROWS = 100
MOST_AGE_MS = (DAY + 6 * HOUR) * 1000  # a day, and a margin for steps of the clock
_OWNERS = "SELECT seq FROM jobs UNION ALL SELECT seq FROM arrays"
_VERSIONS = "SELECT name, version FROM files UNION ALL SELECT name, version FROM withdrawn_versions"
_LEFT_OVER = {
    "jobs": "0",
    "files": "0",
    "arrays": "finished_ms < :old - 14 * 86400000 AND NOT EXISTS (SELECT 1 FROM jobs WHERE id LIKE arrays.id || '.%')",
    "keys": "at_ms < :old",
    "minutes": "minute * 60000 < :old",
    "withdrawn_versions": "0",
    **dict.fromkeys(
        ("lineage", "version_times", "version_facts", "version_holds"), f"(name, version) NOT IN ({_VERSIONS})"
    ),
    "readings": "seq NOT IN (SELECT seq FROM jobs WHERE finished_ms IS NULL)",
    "shapes": "shape NOT IN (SELECT shape FROM jobs)",
}


def check_tables(reader: QueueReader, ledger: Ledger, now_ms: int, only: Collection[str] = ()) -> dict[str, int]:
    """Returns the number of rows of each table, or `only` of these."""
    states = Counter(version.state for versions in ledger.history.values() for version in versions.values())
    by_hand = {
        "dropped_versions": states[DROPPED] + states[EXPIRED] + states[WITHDRAWN],
        "cuts": len(ledger.roll_backs) + len(ledger.taken_back),
    }
    sizes = {}
    for table in only or [name for (name,) in reader.query("SELECT name FROM sqlite_master WHERE type = 'table'", ())]:
        ((sizes[table],),) = reader.query(f"SELECT count(*) FROM {table}", ())
        columns = {name for (name,) in reader.query("SELECT name FROM pragma_table_info(?)", (table,))}
        if condition := _LEFT_OVER.get(table, f"seq NOT IN ({_OWNERS})" if "seq" in columns else ""):
            if rows := reader.query(f"SELECT * FROM {table} WHERE {condition} LIMIT 1", {"old": now_ms - MOST_AGE_MS}):
                raise Violation("growth", f"the table {table} still has {rows[0]}")
        elif sizes[table] > FIXED_ROWS + by_hand.get(table, 0):
            raise Violation("growth", f"the table {table} has {sizes[table]} rows")
    return sizes
