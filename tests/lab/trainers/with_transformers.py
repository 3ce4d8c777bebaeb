"""Hugging Face Trainer on a tiny GPT-2. It is evaluated on other tokens than it learns, so an early step is best."""

import sys

import pace
import torch
from transformers import GPT2Config, GPT2LMHeadModel, HfArgumentParser, Trainer, TrainerCallback, TrainingArguments


class Pace(TrainerCallback):
    def on_step_begin(self, args, state, control, **kwargs):
        pace.before_step(state.global_step)


def texts(first_token, count):
    return [{"input_ids": tokens, "labels": tokens} for tokens in first_token + torch.randint(32, (count, 16))]


torch.set_num_threads(1)
torch.manual_seed(0)
defaults = ["--use_cpu", "--disable_tqdm=true", f"--max_steps={pace.SAVES * pace.STEPS_PER_SAVE}"]
(arguments,) = HfArgumentParser(TrainingArguments).parse_args_into_dataclasses([*defaults, *sys.argv[1:]])
config = GPT2Config(vocab_size=64, n_positions=16, n_embd=32, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)
config.tie_word_embeddings = False  # with tied ones, the loss on the other tokens falls again later
data = {"train_dataset": texts(0, 256), "eval_dataset": texts(32, 8)}
trainer = Trainer(GPT2LMHeadModel(config), arguments, callbacks=[Pace()], **data)
trainer.train(arguments.resume_from_checkpoint)
trainer.save_model()
