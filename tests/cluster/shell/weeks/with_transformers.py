"""Hugging Face Trainer on a tiny GPT-2. It keeps its two newest checkpoints, and deletes the others."""

import sys

import torch
from transformers import GPT2Config, GPT2LMHeadModel, HfArgumentParser, Trainer, TrainingArguments

torch.set_num_threads(1)
torch.manual_seed(0)
defaults = ["--use_cpu", "--disable_tqdm=true", "--output_dir=out", "--save_steps=2", "--save_total_limit=2"]
(arguments,) = HfArgumentParser(TrainingArguments).parse_args_into_dataclasses([*defaults, *sys.argv[1:]])
texts = [{"input_ids": tokens, "labels": tokens} for tokens in torch.randint(32, (32, 8))]
if arguments.do_eval:
    print(Trainer(GPT2LMHeadModel.from_pretrained("out"), arguments).evaluate(texts)["eval_loss"])
else:
    config = GPT2Config(vocab_size=32, n_positions=8, n_embd=8, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)
    trainer = Trainer(GPT2LMHeadModel(config), arguments, train_dataset=texts)
    trainer.train(arguments.resume_from_checkpoint)
    trainer.save_model()
