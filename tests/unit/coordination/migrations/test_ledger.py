"""A follower keeps what the ledger of release 0.4.0 has recorded."""

from __future__ import annotations

import shutil

import msgpack

from p2p.transfer.content import digest_of
from tests.unit.p2p.features.components.delivery.conftest import follower, source  # noqa: F401


def test_ledger_of_release_0_4_0_keeps_consumed_files_away(source, follower):  # noqa: F811
    editions = source.saved({"used": b"1", "new": b"2"})
    state = follower.followed.local.state
    shutil.rmtree(state)
    state.mkdir()
    row = (1, "copy0", digest_of(b"1"), (source.out / "used").stat().st_mtime_ns)
    (state / "ledger").write_bytes(msgpack.packb([{"copy0": (1, 7)}, {b"used": row}]))
    follower.restart_node()
    assert follower.get(editions) == {"new": b"2"}
