"""Hydra, which gives each run a folder named after the time, and here changes into it."""

import logging
from pathlib import Path

import hydra


@hydra.main(version_base=None, config_path=".", config_name="config")
def main(config):
    weight = float(Path(hydra.utils.to_absolute_path(config.model)).read_text()) if config.model else 0.0
    for _ in range(config.steps):
        weight += config.rate * (1 - weight)
    logging.getLogger("train").info("weight %s", weight)
    if config.steps:
        Path("model.txt").write_text(str(weight))


main()
