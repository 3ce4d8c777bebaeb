"""Several payloads in one message."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.cluster.transport.link import BadFrame, pack_frame, unpack_frame


@given(st.lists(st.binary(max_size=300), min_size=1, max_size=20))
def test_pack_round_trips(payloads: list[bytes]) -> None:
    assert unpack_frame(pack_frame(payloads)) == payloads


@given(st.lists(st.binary(max_size=20), min_size=1, max_size=5), st.data())
def test_truncated_frame_is_rejected_or_yields_complete_payloads(payloads: list[bytes], data: st.DataObject) -> None:
    frame = pack_frame(payloads)
    cut = data.draw(st.integers(0, len(frame) - 1))
    try:
        found = unpack_frame(frame[:cut])
    except BadFrame:
        return
    assert found == payloads[: len(found)]


@pytest.mark.parametrize("frame", [b"\0", b"\0\0\0\1", b"\0\0\0\2x", b"\xff\xff\xff\xffx"])
def test_frame_with_inconsistent_lengths_is_rejected(frame: bytes) -> None:
    with pytest.raises(BadFrame):
        unpack_frame(frame)


def test_an_empty_message_has_no_payloads() -> None:
    assert unpack_frame(b"") == []
