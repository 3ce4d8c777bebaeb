"""Reads are closed when their credential ends, on real TLS connections."""

from __future__ import annotations

import asyncio
import ssl

from p2p.api.server.open_reads import OpenReads
from tests.support.certificates import Authority
from tests.support.patience import HUNG


async def test_read_whose_client_has_left_does_not_keep_another_open(tmp_path):
    authority, accepted, reads = Authority(tmp_path), asyncio.Queue(), OpenReads()
    serving = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    serving.load_cert_chain(*authority.issue("n1"))
    trusting = ssl.create_default_context(cafile=authority.ca)
    server = await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), "127.0.0.1", 0, ssl=serving)
    async with asyncio.timeout(HUNG), server:
        clients = [await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=trusting) for _ in range(2)]
        left, staying = await accepted.get(), await accepted.get()
        with reads.watching(left.transport, lambda: False), reads.watching(staying.transport, lambda: False):
            left.transport.close()
            left.transport.close()  # as aiohttp does when a client disconnects
            reads.check_now()
        for reader, writer in clients:
            assert await reader.read() == b""
            writer.close()
