"""Reports how often the model chooses the best arm."""

import json
from pathlib import Path

model = json.loads(Path("model/weights.json").read_text())
print(json.dumps({"generation": model["generation"], "score": model["wins"][-1] / sum(model["wins"])}))
