"""Which files ``p2pctl run`` names when it has brought back many."""

from __future__ import annotations

from p2p.cli.run.bring_back import most_wanted_first


def test_newest_weights_are_named_before_larger_files() -> None:
    final, earlier = "final/adapter_model.safetensors", "checkpoint-70/adapter_model.safetensors"
    sizes = {"README.md": 1, "final/tokenizer.json": 3_500, earlier: 300, final: 300}
    assert most_wanted_first(sizes, {earlier: 1, final: 2}) == [final, earlier, "final/tokenizer.json", "README.md"]
