"""Hugging Face Trainer on a tiny GPT-2, keeping the last two checkpoints. Usage: with_transformers.py SAVES"""

import sys

import pace
import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments, set_seed
from transformers.trainer_utils import get_last_checkpoint


class Pace(TrainerCallback):
    def on_step_begin(self, args, state, control, **kwargs):
        pace.before_step(state.global_step)


torch.set_num_threads(1)
set_seed(0)
config = GPT2Config(vocab_size=64, n_positions=16, n_embd=32, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)
texts = [{"input_ids": tokens, "labels": tokens} for tokens in torch.randint(64, (256, 16))]
arguments = TrainingArguments(
    output_dir="out",
    max_steps=int(sys.argv[1]) * pace.STEPS_PER_SAVE,
    save_steps=pace.STEPS_PER_SAVE,
    save_total_limit=2,
    use_cpu=True,
    disable_tqdm=True,
)
trainer = Trainer(GPT2LMHeadModel(config), arguments, train_dataset=texts, callbacks=[Pace()])
trainer.train(resume_from_checkpoint=get_last_checkpoint("out"))
trainer.save_model()
