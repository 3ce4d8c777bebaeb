"""What this feature adds to a node."""

from __future__ import annotations

from aiohttp import web

from p2p.api.server.context import Context
from p2p.features.experiments.routes import curves, reports, results
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts
from p2p.worker.reports.report_file import ReportFiles


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    app[curves.REPORT_FILES] = ReportFiles()


FEATURE = NodeFeature(routes=[curves.routes, reports.routes, results.routes], serve=_serve)
