"""As ``sitecustomize.py``, this paces a program that takes no callbacks. The count comes from the state of its Adam
optimizer, so it continues only if that was restored."""

import pace
from torch.optim.optimizer import register_optimizer_step_pre_hook

steps_done = 0


def before_step(optimizer, args, kwargs):
    global steps_done
    steps_done = max((int(state["step"]) for state in optimizer.state.values()), default=0)
    pace.before_step(steps_done)


register_optimizer_step_pre_hook(before_step)
