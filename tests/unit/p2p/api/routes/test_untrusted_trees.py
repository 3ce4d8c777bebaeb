"""What an untrusted node may do with the trees of a trusted one. The requests go to `b`, which does not lead."""

# ruff: noqa: F811 - tests take the imported fixture as a parameter

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from coordination.errors import Refused
from coordination.http.link import Links, address
from coordination.leader.placing import grants
from coordination.leader.placing.grants import Rights
from p2p.filestore.storing.store import Store
from p2p.filestore.untrusted import readers
from p2p.filestore.untrusted.depositor import Depositor
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.sending.scan import scan
from p2p.transfer.sparse_body import encode
from p2p.transfer.tree import Tree, tree_of
from tests.support.patience import HUNG
from tests.support.sparse_files import sparse_folder
from tests.unit.p2p.api.boxes import TOKEN
from tests.unit.p2p.api.rented import CREDENTIAL, Rented, rented  # noqa: F401 - a fixture
from tests.unit.p2p.transfer.trees import file

THEIRS = b"code of theirs"  # the content of the other job's working directory


async def status(rented: Rented, route: str, raw: bytes | None = None, token: str = CREDENTIAL) -> int:
    return (await rented.ask(rented.nodes.b, *route.split(), raw, token)).status


async def begin(rented: Rented, tree: Tree) -> str:
    path = f"/trees/deposit?attempts={rented.own.job}:1"
    return (await rented.ask(rented.nodes.b, "POST", path, tree.raw)).body["missing"]


async def test_node_reads_only_the_trees_of_its_own_jobs(rented: Rented) -> None:
    for route in ("GET /trees/{}", "GET /trees/{}/parts?parts=0", "POST /trees/{}/verify"):
        own, other = route.format(rented.own.root), route.format(rented.other.root)
        statuses = [await status(rented, own), await status(rented, other), await status(rented, other, token=TOKEN)]
        assert statuses == [200, 403, 200], route
    assert await status(rented, f"POST /trees/{rented.own.root}/verify?node=a") == 403
    assert sum("tree_rights" in path for _, path in rented.nodes.a.asked) <= 6


async def test_grant_is_asked_for_again_and_outlasts_an_election() -> None:
    now, responses = 0.0, [True, Refused(503, "no leader"), False, Refused(503, "no leader")]

    async def ask(*_: object) -> Rights:
        if isinstance(response := responses.pop(0), Refused):
            raise response
        return Rights(response, False, False)

    allowed = readers.Readers(ask, lambda: now)
    assert [await allowed.may_read("n", "r") for _ in range(9)] == [True] * 9
    now += readers.FRESH_SECONDS
    assert [await allowed.may_read("n", "r") for _ in range(2)] == [True, False]
    with pytest.raises(Refused):
        await allowed.may_read("n", "r")


async def test_digest_of_another_jobs_file_is_not_enough_for_a_deposit(rented: Rented) -> None:
    store = rented.nodes.b.files.store
    for tree in (tree_of([file(b"stolen", THEIRS)]), store.tree(rented.other.root)):
        assert await begin(rented, tree) == "0"
        assert await status(rented, f"POST /trees/{tree.root}/deposited") == 409
        assert await status(rented, f"POST /trees/{tree.root}/deposit?parts=0", b"x" * len(THEIRS)) == 400
        assert await status(rented, f"POST /trees/{tree.root}/deposited") == 409
        assert not rented.leader.grants.has_deposited("rented", tree.root)
        assert await status(rented, f"POST /trees/{tree.root}/drop") == 403


async def test_node_deposits_for_its_own_attempt_and_sends_each_part_once(rented: Rented) -> None:
    first = tree_of([file(b"a", b"weights")])
    second = tree_of([file(b"a", b"weights"), file(b"b", b"more")])
    foreign = f"POST /trees/deposit?attempts={rented.other.job}:1"
    assert [await status(rented, foreign, first.raw, token) for token in (CREDENTIAL, TOKEN)] == [403, 200]
    for route, raw in (
        (f"POST /trees/{first.root}/deposit?parts=0", b"weights"),
        (f"POST /trees/{first.root}/deposited", None),
    ):
        assert [await status(rented, route, raw, token) for token in (CREDENTIAL, TOKEN)] == [403, 200], route

    for tree, part, data in ((first, "0", b"weights"), (second, "1", b"more")):
        assert await begin(rented, tree) == part
        assert await status(rented, f"POST /trees/{tree.root}/deposit?parts={part}", data) == 200
        assert await status(rented, f"POST /trees/{tree.root}/deposited") == 200
        assert rented.leader.grants.has_deposited("rented", tree.root)
    assert (await rented.ask(rented.nodes.b, "POST", f"/trees/{first.root}/drop")).body == {"dropped": True}
    assert await status(rented, f"POST /trees/{rented.other.root}/drop", token=TOKEN) == 200


async def test_deposit_of_a_sparse_file_needs_no_proof_of_its_zeros(rented: Rented) -> None:
    tree = tree_of([file(b"map", bytes(2 * CHUNK_BYTES) + (end := bytes(9_000) + b"end"))])
    path = f"/trees/deposit?attempts={rented.own.job}:1&data_bytes=4096"
    response = await rented.ask(rented.nodes.b, "POST", path, tree.raw)
    assert (response.body["missing"], response.body["sparse"]) == ("2", True)
    assert await status(rented, f"POST /trees/{tree.root}/deposit?parts=2&sparse=1", encode([end])) == 200
    assert await status(rented, f"POST /trees/{tree.root}/deposited") == 200
    assert rented.nodes.b.files.store.verify(tree.root)


async def test_depositor_sends_sparse_files(rented: Rented, tmp_path: Path) -> None:
    source, store = scan(sparse_folder(tmp_path / "source", map_bytes=10**9, chunks=2)), Store(tmp_path / "own")
    store.add(source.tree, source.files, link=True)
    trusted, root = rented.nodes.b, source.tree.root
    way = address("b", trusted.address, token=CREDENTIAL, tls=None)
    depositor = Depositor("rented", store, Mock(), Mock(), Mock(), Mock())
    await asyncio.to_thread(depositor._send, Links(), way, root, f"{rented.own.job}:1", 1)
    assert trusted.files.store.verify(root) and trusted.files.store.used_bytes < 100_000


async def test_questions_about_the_trees_of_a_job_share_one_read_of_the_queue(rented: Rented, monkeypatch) -> None:
    monkeypatch.setattr(grants, "FRESH_MS", HUNG * 1000)
    grant, root = rented.leader.grants, rented.own.root
    monkeypatch.setattr(grant, "readable", read := AsyncMock(wraps=grant.readable))
    for _ in range(3):
        assert (await grant.rights("rented", root, ())).may_read
        assert list((await rented.call("holders", {"roots": [root]})).body["holders"]) == [root]
    assert read.await_count == 1
    assert not (await grant.rights("rented", rented.other.root, ())).may_read
    await rented.finish(rented.own)
    assert not (await grant.rights("rented", root, ())).may_read
