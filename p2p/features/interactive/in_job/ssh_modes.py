"""Applies the terminal modes that an ssh client sends (RFC 4254, section 8) to a pty."""

from __future__ import annotations

import termios
from collections.abc import Mapping

_INPUT, _OUTPUT, _LOCAL, _INPUT_SPEED, _OUTPUT_SPEED, _CHARACTERS = 0, 1, 3, 4, 5, 6  # the fields of `tcgetattr`
_DISABLED = 255  # a control character that is turned off, which is 0 on Linux
IUTF8 = 0o40000  # `termios` has it only from Python 3.13


def _opcodes(first: int, names: str) -> dict[int, int]:
    """Consecutive opcodes with their constants, without those that Linux lacks."""
    return {code: getattr(termios, name) for code, name in enumerate(names.split(), first) if hasattr(termios, name)}


_CONTROLS = _opcodes(
    1,
    "VINTR VQUIT VERASE VKILL VEOF VEOL VEOL2 VSTART VSTOP VSUSP VDSUSP VREPRINT VWERASE VLNEXT VFLUSH VSWTCH VSTATUS "
    "VDISCARD",
)
_FLAGS = {
    _INPUT: _opcodes(30, "IGNPAR PARMRK INPCK ISTRIP INLCR IGNCR ICRNL IUCLC IXON IXANY IXOFF IMAXBEL") | {42: IUTF8},
    _LOCAL: _opcodes(50, "ISIG ICANON XCASE ECHO ECHOE ECHOK ECHONL NOFLSH TOSTOP IEXTEN ECHOCTL ECHOKE PENDIN"),
    _OUTPUT: _opcodes(70, "OPOST OLCUC ONLCR OCRNL ONOCR ONLRET"),
}
_SPEEDS = {128: _INPUT_SPEED, 129: _OUTPUT_SPEED}


def apply(modes: Mapping[int, int], terminal: int) -> None:
    """Character size and parity are left out, because a pty does not have them."""
    attributes = termios.tcgetattr(terminal)
    for code, value in modes.items():
        if code in _CONTROLS:
            attributes[_CHARACTERS][_CONTROLS[code]] = value if value < _DISABLED else 0
        elif code in _SPEEDS and value:  # speed 0 would hang up
            attributes[_SPEEDS[code]] = getattr(termios, f"B{value}", termios.B38400)
        for field, bits in _FLAGS.items():
            if code in bits:
                attributes[field] = attributes[field] | bits[code] if value else attributes[field] & ~bits[code]
    termios.tcsetattr(terminal, termios.TCSANOW, attributes)
