"""Small benchmarks about drawn scenes, in the layouts of the official repositories and datasets."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.jobs.sample_data.scenes.sample import make_sample

TRACKS = ("imagination", "entity", "text_rendering", "style", "affection", "composition", "long_text")

DPG = """item_id,text,proposition_id,dependency,tuple,question_natural_language
first,a red circle,1,0,entity - whole (circle),Is there a circle?
first,a red circle,2,1,"attribute - color (circle, red)",Is the circle red?
chain,a large blue star,1,2,"other - size (star, large)",Is the blue star large?
chain,a large blue star,2,3,"attribute - color (star, blue)",Is the star blue?
chain,a large blue star,3,0,entity - whole (star),Is there a star?
pair,a cross above a square,1,0,entity - whole (cross),Is there a cross?
pair,a cross above a square,2,0,global - (drawing),Is it a drawing?
pair,a cross above a square,3,"1, 2","relation - spatial (cross, square)",Is the cross above?
"""
"""With a prompt that depends on the file's first question, and one whose questions are out of order."""

_GENEVAL_SCRIPT = """import sys
def evaluate_image(path, metadata):
    print("chatter")
    return {"correct": loaded and metadata["tag"] == "colors",
            "reason": open(path, "rb").read(4)[1:].decode()}
if __name__ == "__main__":
    loaded = "--model-path" in sys.argv
"""
_DPG_SCRIPT = """from PIL import Image
class MPLUG:
    def vqa(self, image, question):
        return "blue" if question == "Is there a star?" else "yes"
assert __name__ != "__main__"
"""
_WISE_SCRIPT = """raise SystemExit("rubrics are read, never executed")
def build(prompt_data):
    return [{"content": [{"type": "text", "text": "Be strict."}]},
            {"content": [{"type": "text",
                          "text": f"{prompt_data['Prompt']}, so {prompt_data['Explanation']}"}]}]
"""


def write(kind: str, folder: Path) -> dict[str, Any]:
    """Write the files; return the settings that name them."""
    for path, content in _files().items():
        (folder / "repository" / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / "repository" / path).write_text(
            content if isinstance(content, str) else json.dumps(content)
        )
    settings = {"kind": kind, "repository": str(folder / "repository"), "official": False}
    if kind not in ("imgedit", "omnicontext", "gedit"):
        return settings
    (data := folder / "dataset").mkdir()
    picture = {"bytes": make_sample(0, 0, 72).png}
    common = {"key": "k", "instruction": "Remove it.", "input_image": picture, "input_images": [picture] * 2}
    common["input_image_raw"] = {"bytes": make_sample(0, 0, 96).png}
    tasks = ("single_character", "single_object", "scene_object")
    table = pa.Table.from_pylist(
        [
            common | {"task_type": task, "instruction_language": language}
            for task in tasks
            for language in ("en", "cn")
        ]
    )
    if kind == "imgedit":
        (data / "0.png").write_bytes(picture["bytes"])
    elif kind == "omnicontext":
        pq.write_table(table, data / "train.parquet")
    else:
        with pa.ipc.new_stream(data / "data-00000-of-00001.arrow", table.schema) as stream:
            stream.write_table(table)
    return settings | {"dataset": str(data)}


def _files() -> dict[str, Any]:
    geneval = [
        {"tag": tag, "include": [{"class": "star", "count": 1}], "prompt": "a star"}
        for tag in ("colors", "counting")
    ]
    wise = {
        "cultural_common_sense": [400],
        "spatio-temporal_reasoning": [401, 568],
        "natural_science": [701, 801, 901],
    }
    prism = [
        [{"content": "Help."}, {"content": [{"text": f"{n} {{{{}}}} {{text_prompt}}"}]}] for n in range(9)
    ]
    rules = [
        f"in_context_generation_rule_{name}"
        for name in ("PF_Single_and_Multiple", "SC_Single_and_Multiple", "SC_Scene")
    ]
    rubrics = "_context_no_delimit = 'Rate.'\n_prompts_0shot_rule_PQ = 'PQ'\n"
    rubrics += "_prompts_0shot_two_image_edit_rule = ''\n"
    rubrics += "".join(
        f"_prompts_0shot_{name} = '{name} <instruction>'\n" for name in (*rules, "tie_rule_SC")
    )
    kinds = ("add", "add", "compose", "compose")
    return {
        "prompts/evaluation_metadata.jsonl": "\n".join(map(json.dumps, geneval)),
        "evaluation/evaluate_images.py": _GENEVAL_SCRIPT,
        "dpg_bench/dpg_bench.csv": DPG,
        "dpg_bench/compute_dpg_bench.py": _DPG_SCRIPT,
        "WISE_legacy/gpt_eval.py": _WISE_SCRIPT,
        **{
            f"WISE_legacy/data/{name}.json": [
                {"prompt_id": n, "Prompt": "a sun", "Explanation": n * "!"} for n in ids
            ]
            for name, ids in wise.items()
        },
        "evaluation/eval_gpt41.py": "\n".join(f"messages_{n} = {one}" for n, one in enumerate(prism)),
        **{f"captions/en/{track}.jsonl": {"prompt": f"a {{star}} of {track}"} for track in TRACKS},
        "Benchmark/Basic/prompts.json": {kind: f"Rate {kind}: <edit_prompt>" for kind in kinds},
        "Benchmark/Basic/basic_edit.json": {
            str(n): {"id": "0.png", "prompt": "Add a star.", "edit_type": kind}
            for n, kind in enumerate(kinds)
        },
        "omnicontext/prompt_generator.py": rubrics,
        "GEdit-Bench/viescore/vie_prompts.py": rubrics,
    }
