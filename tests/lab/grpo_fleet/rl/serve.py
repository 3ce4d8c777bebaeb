"""Serves the model in a folder on a free port. The response to GET /DIGIT has the completion and the model's id."""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

from transformers import AutoModelForCausalLM, AutoTokenizer

NEW_TOKENS = 2

model, tokenizer = AutoModelForCausalLM.from_pretrained(sys.argv[1]), AutoTokenizer.from_pretrained(sys.argv[1])


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        prompt = tokenizer(f"{self.path.removeprefix('/')} =", return_tensors="pt")
        completion = tokenizer.decode(model.generate(**prompt, max_new_tokens=NEW_TOKENS)[0, -NEW_TOKENS:])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"completion": completion, "model": model.config.history[-1]["model"]}).encode())


HTTPServer(("127.0.0.1", 0), Handler).serve_forever()
