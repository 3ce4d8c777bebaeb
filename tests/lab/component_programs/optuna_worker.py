"""Runs trials until the study has enough. With a file name as its argument, it then writes the best trial there."""

import json
import os
import sys
from pathlib import Path

import allowance
import optuna
from optuna.storages import GrpcStorageProxy
from optuna.study import MaxTrialsCallback
from optuna.trial import TrialState


def completed(study):
    return len(study.get_trials(deepcopy=False, states=[TrialState.COMPLETE]))


def objective(trial):
    x = trial.suggest_float("x", -10, 10)
    allowance.before_step(completed(trial.study))
    return (x - 2) ** 2


storage = GrpcStorageProxy(host="localhost", port=13000)
study = optuna.create_study(study_name="search", storage=storage, load_if_exists=True)
study.optimize(objective, callbacks=[MaxTrialsCallback(int(os.environ["STEPS"]))])
if sys.argv[1:]:
    Path(sys.argv[1]).write_text(json.dumps({"trials": completed(study), "value": study.best_value}))
