"""One side of a tunnel stream, in isolation."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any, cast

import pytest

from p2p.cluster.transport.streams import (
    CHUNK,
    CREDIT,
    DATA,
    END,
    FRAME_COST,
    RESET,
    WINDOW,
    TunnelBusy,
    TunnelFailed,
    TunnelLost,
    TunnelMisused,
    TunnelStream,
    reset_error,
)
from tests.unit.p2p.cluster.transport.endpoints import turns


class End:
    """A stream that records the frames it sends."""

    def __init__(self) -> None:
        self.frames: list[list[Any]] = []
        self.done = 0
        self.stream = TunnelStream(1, self.frames.append, self._count)

    def _count(self, _: TunnelStream) -> None:
        self.done += 1

    @property
    def kinds(self) -> list[int]:
        return [frame[0] for frame in self.frames]


async def test_large_data_is_chunked_and_stops_at_the_window() -> None:
    end = End()
    sending = asyncio.create_task(end.stream.send(bytes(2 * WINDOW)))
    await turns()
    assert not sending.done()
    assert {len(frame[2]) for frame in end.frames} == {CHUNK}
    assert sum(len(frame[2]) for frame in end.frames) <= WINDOW
    end.stream.on_credit(WINDOW)
    end.stream.on_credit(WINDOW)  # credit is capped at one window
    await turns()
    assert sum(len(frame[2]) for frame in end.frames) <= 2 * WINDOW
    end.stream.on_credit(WINDOW)
    await sending


async def test_tiny_pieces_stop_at_the_window_too() -> None:
    end = End()

    async def drip() -> None:
        for _ in range(WINDOW):
            await end.stream.send(b"x")

    dripping = asyncio.create_task(drip())
    await turns()
    assert len(end.frames) == WINDOW // (FRAME_COST + 1)
    end.stream.fail(TunnelLost("the end"))
    with pytest.raises(TunnelLost):
        await dripping


async def test_credit_is_returned_only_for_consumed_data() -> None:
    end = End()
    pieces = WINDOW // CHUNK - 1
    for _ in range(pieces):
        end.stream.on_data(bytes(CHUNK))
    assert sum(map(len, end.stream._received)) == pieces * CHUNK
    chunks = end.stream.chunks()
    for _ in range(pieces):
        await anext(chunks)
    credit = sum(frame[2] for frame in end.frames if frame[0] == CREDIT)
    assert WINDOW // 2 <= credit <= pieces * (CHUNK + FRAME_COST)
    with pytest.raises(TunnelMisused):
        for _ in range(2 * WINDOW // CHUNK):
            end.stream.on_data(bytes(CHUNK))


async def test_closing_the_reader_early_resets_the_stream_once() -> None:
    end = End()
    end.stream.on_data(b"one")
    chunks = cast(AsyncGenerator[bytes, None], end.stream.chunks())
    assert await anext(chunks) == b"one"
    await chunks.aclose()
    end.stream.close("cancelled", "again")
    assert (end.kinds, end.done) == ([RESET], 1)


async def test_reading_to_the_end_sends_no_frame() -> None:
    end = End()
    end.stream.on_data(b"one")
    end.stream.on_end()
    assert [chunk async for chunk in end.stream.chunks()] == [b"one"]
    assert (end.kinds, end.done) == ([], 1)


async def test_buffered_data_is_read_before_a_failure_is_raised() -> None:
    end = End()
    end.stream.on_data(b"one")
    end.stream.fail(TunnelFailed("broke off"))
    chunks = end.stream.chunks()
    assert await anext(chunks) == b"one"
    with pytest.raises(TunnelFailed, match="broke off"):
        await anext(chunks)
    assert end.done == 1


async def test_stream_sends_end_once_and_nothing_after_it() -> None:
    end = End()
    await end.stream.send(b"all")
    end.stream.end()
    end.stream.end()
    end.stream.close("failed", "late")
    with pytest.raises(TunnelLost):
        await end.stream.send(b"more")
    assert (end.kinds, end.done) == ([DATA, END], 1)


@pytest.mark.parametrize("cost", [-1, "1", None, 1.5])
def test_invalid_credit_raises_tunnel_misused(cost: Any) -> None:
    with pytest.raises(TunnelMisused):
        End().stream.on_credit(cost)


def test_non_bytes_data_raises_tunnel_misused() -> None:
    with pytest.raises(TunnelMisused):
        End().stream.on_data(cast(bytes, "text"))


def test_reset_reasons_map_to_errors() -> None:
    assert isinstance(reset_error("busy", "later"), TunnelBusy)
    assert isinstance(reset_error("a newer version's", b"?"), TunnelFailed)
