"""Writes the input of ``trl sft``. The test texts have other words, so an early step is best."""

import json
import random
from pathlib import Path

import pace
from tokenizers import Tokenizer, models, pre_tokenizers
from transformers import GPT2Config, GPT2LMHeadModel, PreTrainedTokenizerFast, set_seed

set_seed(0)
words = ["end", *(f"w{number}" for number in range(63))]
tokenizer = Tokenizer(models.WordLevel({word: number for number, word in enumerate(words)}, unk_token="end"))
tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token="end").save_pretrained("model")
config = GPT2Config(vocab_size=64, n_positions=32, n_embd=32, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)
GPT2LMHeadModel(config).save_pretrained("model")

Path("data").mkdir()
for split, choices, count in (("train", words[1:32], 256), ("test", words[32:], 8)):
    rows = (json.dumps({"text": " ".join(random.choices(choices, k=15))}) for _ in range(count))
    Path(f"data/{split}.jsonl").write_text("\n".join(rows))

Path("sft.yaml").write_text(f"""\
model_name_or_path: model
dataset_name: data
max_steps: {pace.SAVES * pace.STEPS_PER_SAVE}
use_cpu: true
bf16: false
gradient_checkpointing: false
""")
