"""Fine-tunes DistilGPT2 with LoRA to rewrite dates: "7 March 1984" becomes "1984-03-07".

The program generates its data, and needs about a minute on one CPU core. It resumes from out/checkpoint.pt if that
exists, and writes the adapter to out/adapter.
"""

import argparse
import random
from datetime import date, timedelta
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model, get_peft_model_state_dict, set_peft_model_state_dict
from transformers import AutoModelForCausalLM, AutoTokenizer, BatchEncoding, PreTrainedTokenizerBase

MODEL = "distilbert/distilgpt2"
CHECKPOINT = Path("out/checkpoint.pt")
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
BATCH_SIZE = 8
STEPS_PER_CHECKPOINT = 5
IGNORED = -100  # the label of a token that does not count toward the loss


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--lr", type=float, default=2e-3)
    arguments = parser.parse_args()

    torch.manual_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    tokenizer.pad_token = tokenizer.eos_token
    lora = LoraConfig(task_type="CAUSAL_LM", r=8, lora_alpha=32, target_modules=["c_attn"], fan_in_fan_out=True)
    model = get_peft_model(AutoModelForCausalLM.from_pretrained(MODEL), lora).to(DEVICE)
    optimizer = torch.optim.AdamW([weight for weight in model.parameters() if weight.requires_grad], lr=arguments.lr)

    finished_steps = load_checkpoint(model, optimizer)
    model.train()
    for step in range(finished_steps + 1, arguments.steps + 1):
        torch.manual_seed(step)  # a resumed run gets the same dropout, and the same batch
        loss = model(**make_batch(tokenizer, random.Random(step))).loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % STEPS_PER_CHECKPOINT == 0:
            save_checkpoint(model, optimizer, step)
            print(f"step {step}/{arguments.steps} loss={loss.item():.4f}", flush=True)
    model.save_pretrained("out/adapter")

    model.eval()
    prompt = tokenizer("7 March 1984 =", return_tensors="pt").to(DEVICE)
    print(tokenizer.decode(model.generate(**prompt, max_new_tokens=5, pad_token_id=tokenizer.pad_token_id)[0]))


def make_batch(tokenizer: PreTrainedTokenizerBase, generator: random.Random) -> BatchEncoding:
    days = [date(1960, 1, 1) + timedelta(days=generator.randrange(20_000)) for _ in range(BATCH_SIZE)]
    prompts = [f"{day.day} {day:%B %Y} =" for day in days]
    answers = [f" {day.isoformat()}" for day in days]
    batch = tokenizer(prompts, answers, padding=True, return_token_type_ids=True, return_tensors="pt")
    is_answer = batch.pop("token_type_ids") == 1
    batch["labels"] = batch["input_ids"].where(is_answer, IGNORED)
    return batch.to(DEVICE)


def save_checkpoint(model: torch.nn.Module, optimizer: torch.optim.Optimizer, step: int) -> None:
    """Renames the finished file, so that an interruption never leaves half a checkpoint."""
    CHECKPOINT.parent.mkdir(exist_ok=True)
    draft = CHECKPOINT.with_suffix(".tmp")
    torch.save({"adapter": get_peft_model_state_dict(model), "optimizer": optimizer.state_dict(), "step": step}, draft)
    draft.replace(CHECKPOINT)


def load_checkpoint(model: torch.nn.Module, optimizer: torch.optim.Optimizer) -> int:
    """Returns the number of finished steps."""
    if not CHECKPOINT.exists():
        return 0
    saved = torch.load(CHECKPOINT, map_location="cpu")
    set_peft_model_state_dict(model, saved["adapter"])
    optimizer.load_state_dict(saved["optimizer"])
    print(f"resuming after step {saved['step']}", flush=True)
    return int(saved["step"])


if __name__ == "__main__":
    main()
