"""A copy of a URL from before the cache of trees is still used."""

from __future__ import annotations

import json

from p2p.transfer.content import digest_of
from tests.unit.p2p.worker.inputs.test_shared_urls import URL, world  # noqa: F401


async def test_copy_of_an_older_release_is_revalidated(world):  # noqa: F811
    root, mark = await world.download(world.files["n1"], URL, "", probe=False)
    (folder := world.folder / "n1/remote" / digest_of(URL.encode()).hex()[:32]).mkdir(parents=True)
    (folder / "record.json").write_text(json.dumps({"root": root, "mark": mark, "checked_at": 1.0}))
    assert await world.read("n1") == "first"
    assert world.served[1:] == [("n1", 304)]
