"""An Optuna study in SQLite, to which each search adds trials."""

import json
import sys
from pathlib import Path

import optuna

action, name = sys.argv[1:3]
if action == "test":
    study = optuna.load_study(study_name=name, storage="sqlite:///study.db")
else:
    sampler = optuna.samplers.RandomSampler(seed=int(sys.argv[3]))
    study = optuna.create_study(study_name=name, storage="sqlite:///study.db", sampler=sampler, load_if_exists=True)
    study.optimize(lambda trial: trial.suggest_float("x", -1, 1) ** 2, n_trials=3)
    Path("best.json").write_text(json.dumps(study.best_params))
print(len(study.trials), "trials; the best has", study.best_value)
