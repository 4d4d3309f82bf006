"""Answer questions with the official script of GenEval or DPG: `python official.py KIND SCRIPT WEIGHTS`.

Reads a line of JSON for each, `[picture, question]`, and writes one. This runs in the script's own
environment, which may have Python 3.8, and imports nothing of ours.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any


def main(kind: str, script: str, weights: str) -> None:
    """Load the models once, and answer until the input ends."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # what libraries print must not get among the answers
    sys.path[0] = str(Path(script).parent)
    # GenEval loads its models only as a program, so it is run on an empty folder first.
    names: dict[str, Any] = {"__file__": script, "__name__": "__main__" if kind == "geneval" else kind}
    with TemporaryDirectory() as empty:
        sys.argv = [script, empty, "--outfile", f"{empty}/none.jsonl", "--model-path", weights]
        exec(compile(Path(script).read_bytes(), script, "exec"), names)
    model: Any = names["MPLUG"]() if kind == "dpg" else None
    for line in sys.stdin:
        picture, question = json.loads(line)
        if kind == "geneval":
            found = names["evaluate_image"](picture, json.loads(question))
            answer = json.dumps({"correct": bool(found["correct"]), "reason": found["reason"]})
        else:
            said = model.vqa(names["Image"].open(picture), question)
            answer = said if said in ("yes", "no") else f"no, but {said!r}"  # officially, all else is a no
        print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
