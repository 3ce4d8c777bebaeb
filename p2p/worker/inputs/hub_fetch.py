"""The counterpart of `remote_fetch` for repositories on the Hugging Face hub. Runs as a subprocess.

A request with a ``listing`` downloads its files. Any other request returns the listing of its URL.
"""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path
from typing import Any

from p2p.filestore.drivers import missing_driver_message
from p2p.filestore.remote_fetch import CannotFetch, probe, write_answer
from p2p.worker.inputs.hub_listing import HUB_ORDER, HubListing, commit_of, have_same_files


def main() -> int:
    folder = Path(sys.argv[1])
    order = json.loads((folder / HUB_ORDER).read_text(encoding="utf-8"))
    write_answer(folder, order["url"], partial(_carry_out, order, folder))
    return 0


def _carry_out(order: dict[str, Any], folder: Path) -> dict[str, Any]:
    if order.get("probe"):
        probe(order["url"])
    try:
        from huggingface_hub import HfApi

        from p2p.worker.inputs.hub_client import HubClient
    except ImportError:
        raise CannotFetch(missing_driver_message("hf")) from None
    client = HubClient(HfApi(), order["url"])
    if "listing" in order:
        client.download(HubListing.from_json(order["listing"]), folder)
        return {}
    listing = client.listing()
    earlier_commit = commit_of(order["mark"])
    if not earlier_commit or have_same_files(listing.mark(), order["mark"]):
        return {"listing": listing}
    return {"listing": listing, "unchanged_bytes": client.unchanged_bytes(listing, earlier_commit)}
