"""``python -m p2p.deploy.stored_tokens DATA_DIR`` prints a node's rotated tokens as JSON, given one of them on stdin.

`p2p.deploy.onhost.token` runs it with the host's release, because decrypting needs more than the standard library.
Later releases call it too, so its interface must not change.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from p2p.access import sealed_tokens

if __name__ == "__main__":
    json.dump(sealed_tokens.read(Path(sys.argv[1]), sys.stdin.read()), sys.stdout)
