"""Score images with the official script of GenEval or DPG: `python official.py KIND SCRIPT WEIGHTS`.

Each line of stdin is a JSON list `[image path, question]`, and is answered with one line of JSON on stdout.
This file runs in the official script's own environment, which may have Python 3.8, so it imports nothing from
nextscale.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any


def main(kind: str, script: str, weights: str) -> None:
    """Load the official script's models once, and answer the questions on stdin until it ends."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # send the libraries' output to stderr, away from the answers
    sys.path[0] = str(Path(script).parent)
    # GenEval loads its models only when it is run as a program, so run it on an empty folder first.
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
            # The official script counts every other answer as a no.
            answer = said if said in ("yes", "no") else f"no, but {said!r}"
        print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
