"""What containers add to a node: the hook that finds an engine and pulls a job's image, and the check of tags."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from p2p.api.server.context import Context
from p2p.features.containers import tag_checks
from p2p.features.containers.directories import ImageDirectories
from p2p.features.containers.images import Images
from p2p.features.containers.launch import Runtime
from p2p.features.containers.pinning import Pinning
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _serve(node: NodeParts, context: Context, app: web.Application) -> None:
    checker = app[tag_checks.CHECKER] = tag_checks.TagChecker(context, partial(_runtime, node))
    node.dispatcher.hooks.check_tag.append(checker.ask)


def _runtime(node: NodeParts) -> Runtime | None:
    hooks = worker.hooks.attempts if (worker := node.info.worker()) is not None else []
    return next((hook.runtime for hook in hooks if isinstance(hook, Images)), None)


def _register_worker(node: NodeParts, worker: WorkerPullLoop) -> None:
    storage = (node.job_site.commands or worker.allocations.folder).parent
    choice, runner_folder = node.settings.work.container_engine, (node.settings.data_dir / "runner").resolve()
    pinning = Pinning(node.settings.node_id, worker.dispatcher.pin_image, worker.retries.until_answered)
    images = Images(choice, storage, runner_folder, node.job_site.user, worker.report_features, pinning)
    worker.hooks.attempts.append(images)
    worker.hooks.attempts.append(ImageDirectories(storage, node.job_site.user))


FEATURE = NodeFeature(routes=[tag_checks.routes], serve=_serve, register_worker=_register_worker)
