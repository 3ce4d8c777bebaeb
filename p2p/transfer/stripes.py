"""Downloads one piece of data over several connections, each of which takes a *stripe* of its bytes. Blocks.

At a round trip of 200 ms with 1 % packet loss, a TCP connection carries about 1 Mbit/s, however fast the link is.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait

from coordination.http.link import Link, Links
from p2p.transfer.sparse_body import PartsResponse

MOST_STRIPES = 8
LEAST_STRIPE_BYTES = 128 << 10
LEAST_BYTES = 4 * LEAST_STRIPE_BYTES  # less does not repay the handshakes
FULL_WINDOW_BYTES = 512 << 10  # a link that carries this much in a round trip is not held back by packet loss
READ_BYTES = 32 << 10
LOOK_SECONDS = 0.1


def download(link: Link, path: str, buffer: memoryview, count: Callable[[int], None]) -> None:
    """Fills the buffer from the link's node, until the link is ended. Several threads call `count` with the bytes that
    arrive. Raises LinkBroken, and LinkRefused, which is also the response of a node that only relays the tree."""
    links = Links()
    stripe_bytes = max(math.ceil(len(buffer) / MOST_STRIPES), LEAST_STRIPE_BYTES)

    def read(offset: int) -> None:
        stripe = buffer[offset : offset + stripe_bytes]
        with links.to(link.address) as own, own.get(f"{path}&offset={offset}&length={len(stripe)}") as response:
            for received in PartsResponse(response, len(stripe)).fill(stripe, READ_BYTES):
                count(received)

    with ThreadPoolExecutor(MOST_STRIPES, thread_name_prefix="stripe") as threads:
        running = {threads.submit(read, offset) for offset in range(0, len(buffer), stripe_bytes)}
        try:
            while running:
                link.check_not_ended()
                finished, running = wait(running, LOOK_SECONDS, FIRST_EXCEPTION)
                for future in finished:
                    future.result()
        finally:
            links.end()
