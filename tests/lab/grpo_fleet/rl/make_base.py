"""Writes an untrained GPT-2 with a tokenizer for digits to base/."""

from tokenizers import Tokenizer, models, pre_tokenizers
from transformers import GPT2Config, GPT2LMHeadModel, PreTrainedTokenizerFast, set_seed

set_seed(0)
words = Tokenizer(models.WordLevel({word: number for number, word in enumerate("0123456789=")}))
words.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
tokenizer = PreTrainedTokenizerFast(tokenizer_object=words)
tokenizer.save_pretrained("base")

size = {"vocab_size": len(tokenizer), "n_positions": 8, "n_embd": 64, "n_layer": 1, "n_head": 4}
config = GPT2Config(**size, bos_token_id=None, eos_token_id=None, resid_pdrop=0, embd_pdrop=0, attn_pdrop=0)
config.history = []  # train.py adds an entry for each training
GPT2LMHeadModel(config).save_pretrained("base")
