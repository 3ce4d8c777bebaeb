"""Trains previous/model with GRPO on the files below batches/, and saves the result in model/.

The model's configuration lists all its trainings, each with its batches and the models that sampled them.
"""

import json
import uuid
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

STEPS, LEARNING_RATE, CLIP_BELOW, CLIP_ABOVE = 20, 1e-3, 0.2, 1.0

source = "previous/model" if Path("previous/model").exists() else "base"
model, tokenizer = AutoModelForCausalLM.from_pretrained(source), AutoTokenizer.from_pretrained(source)
batches = [
    [json.loads(line) for line in file.read_text().splitlines()] for file in sorted(Path("batches").rglob("*.jsonl"))
]
groups = [group for batch in batches for group in batch]

tokens = torch.tensor([group["tokens"] for group in groups]).flatten(0, 1)
sampled_with = torch.tensor([group["log_probabilities"] for group in groups]).flatten(0, 1)
rewards = torch.tensor([group["rewards"] for group in groups])
advantages = ((rewards - rewards.mean(1, keepdim=True)) / (rewards.std(1, keepdim=True) + 1e-4)).reshape(-1, 1)
new_tokens = sampled_with.shape[1]

optimizer = torch.optim.AdamW(model.parameters(), lr=LEARNING_RATE)
for _ in range(STEPS):
    logits = model(tokens[:, :-1]).logits[:, -new_tokens:]
    log_probabilities = logits.log_softmax(-1).gather(-1, tokens[:, -new_tokens:, None]).squeeze(-1)
    ratios = (log_probabilities - sampled_with).exp()
    loss = -torch.min(ratios * advantages, ratios.clamp(1 - CLIP_BELOW, 1 + CLIP_ABOVE) * advantages).mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()

trained_on = [{"batch": batch[0]["batch"], "policy": batch[0]["policy"]} for batch in batches]
model.config.history.append({"model": uuid.uuid4().hex, "batches": trained_on, "reward": rewards.mean().item()})
model.save_pretrained("model")
tokenizer.save_pretrained("model")
print(f"reward={rewards.mean():.3f} in {len(batches)} batches")
