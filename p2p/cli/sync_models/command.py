"""The options and output of ``scripts/sync_models.py``. `models` does the work."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from coordination.wording import size_of
from p2p.cli.call import CommandResult, Invocation, print_answer, print_error
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.cli.sync_models import models
from p2p.cli.sync_models.models import Model, NodeModels
from p2p.system.errors import CliError

NONE = "there are no models: p2pctl files put FOLDER models/NAME --kind model --tag promoted"
MORE = """
A model is a named file of kind "model", which jobs use with --input NAME. Its current version is the newest one tagged
"promoted", or else the newest. Without names, the promoted models are selected, or all models if none is promoted.

Exit codes: 0 every node has the models; 1 a node lacks one, or the request was rejected; 2 invalid usage; 3 no node
reachable; 4 outcome unknown.
"""


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(
        prog="sync_models.py",
        description="Distribute models to every node and maintain their copies.",
        epilog=MORE,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    what = made.add_mutually_exclusive_group(required=True)
    what.add_argument("--distribute", action="store_true", help="copy the models to every node")
    what.add_argument("--list", action="store_true", help="list all versions and the nodes that store them")
    what.add_argument("--verify", action="store_true", help="check every node's copies and repair corrupt ones")
    what.add_argument("--prune", action="store_true", help="delete versions older than the current one")
    made.add_argument("names", nargs="*", metavar="NAME", help="model name, such as models/best or models/best@3")
    made.add_argument("--nodes", metavar="N1,N2", default="", help="act only on these nodes (default: all)")
    made.add_argument("--dry-run", action="store_true", help="only show what would be done")
    made.add_argument("--url", help="URL of any node (default: P2P_URL, the current context, or the local node)")
    made.add_argument("--context", metavar="NAME", help="context to use, as stored by `p2pctl login`")
    made.add_argument("--token-file", type=Path, metavar="FILE", help="file that contains the cluster token")
    made.add_argument("--json", action="store_true", help="print JSON instead of a table")
    return made


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return the exit code."""
    terminal.open_closed()
    asked = parser().parse_intermixed_args(arguments)
    call = Invocation(url=asked.url, token_file=asked.token_file, context=asked.context, as_json=asked.json)
    try:
        return print_answer(call, _carry_out(call, asked))
    except CliError as error:
        return print_error(error, as_json=asked.json, program="sync_models")
    except KeyboardInterrupt:
        terminal.err("sync_models: interrupted; the nodes continue their current transfers for half a minute")
        return 130


def _carry_out(call: Invocation, asked: argparse.Namespace) -> CommandResult:
    client = call.client()
    if asked.list:
        return _listed([version for versions in models.versions_of(client, asked.names) for version in versions])
    if asked.prune:
        old = models.old_versions(client, asked.names)
        for version in () if asked.dry_run else old:
            models.drop(client, version)
        return _pruned(old, dry=asked.dry_run)
    nodes = models.nodes_of(client, [node for node in asked.nodes.split(",") if node])
    chosen = models.promoted(client, asked.names)
    if not chosen:
        return CommandResult({"models": [], "nodes": {}}, [NONE])
    if asked.verify:
        copies = sum(node in nodes for model in chosen for node in model.nodes)
        if asked.dry_run:
            return CommandResult({"copies": copies}, [f"{copies} copies of {len(chosen)} models would be read"])
        with terminal.progress("reading", copies) as bar:
            shares = models.verify(client, chosen, nodes, bar)
    else:
        with terminal.progress("distributing", len(chosen) * len(nodes)) as bar:
            shares = models.distribute(client, chosen, nodes, bar, dry=asked.dry_run)
    for node, state in models.nodes_of(client, ()).items():
        if node in shares:
            shares[node].state = state  # it may have died or come back meanwhile
    return _shared(chosen, shares)


def _shared(chosen: Sequence[Model], shares: dict[str, NodeModels]) -> CommandResult:
    """A table of each node's models, and a line for each missing model."""
    rows = [
        (
            node,
            share.state,
            f"{len(share.has)} of {len(share.has) + len(share.lacks)}",
            size_of(share.took) if share.took else terminal.NOTHING,
            f"{share.seconds:.1f}",
        )
        for node, share in shares.items()
    ]
    lacking = [f"{node} lacks {name}: {why}" for node, share in shares.items() for name, why in share.lacks.items()]
    named = ", ".join(f"{model.label} ({size_of(model.size)})" for model in chosen)
    data = {
        "models": [model.label for model in chosen],
        "nodes": {node: asdict(share) for node, share in shares.items()},
    }
    return CommandResult(
        data, [named, Table(("NODE", "STATE", "HAS", "TOOK", "SECONDS"), rows), *lacking], int(bool(lacking))
    )


def _listed(found: Sequence[Model]) -> CommandResult:
    data = [{**version._asdict(), "nodes": sorted(version.nodes)} for version in found]
    if not found:
        return CommandResult(data, [NONE])
    rows = [
        (
            version.label,
            size_of(version.size),
            " ".join(version.tags) or terminal.NOTHING,
            ", ".join(sorted(version.nodes)) or "no node",
        )
        for version in found
    ]
    return CommandResult(data, [Table(("MODEL", "SIZE", "TAGS", "ON"), rows, wide=("MODEL", "ON"))])


def _pruned(old: Sequence[Model], *, dry: bool) -> CommandResult:
    size = size_of(sum({version.root: version.size for version in old}.values()))
    end = f"{len(old)} old versions, {size}, {'would be' if dry else 'are'} dropped; nodes free the space in time"
    lines = [f"{version.label}  {size_of(version.size)}" for version in old]
    return CommandResult([version.label for version in old], [*lines, end] if old else ["there are no old versions"])
