"""Run the official summary scripts on made-up results, and store both in `official.json`.

    python tests/jobs/benchmarks/record_official.py CLONES

CLONES has geneval, ELLA, WISE, prism-bench, ImgEdit, OmniGen2 and Step1X-Edit. The scripts run unchanged;
only the VQA model, and packages that they import for nothing else, are stood in for.
"""

from __future__ import annotations

import io
import json
import re
import runpy
import sys
from contextlib import chdir, redirect_stdout
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, patch

from official_files import DPG, TRACKS
from PIL import Image

Recorded = tuple[list[Any], dict[str, Any]]
"""For each prompt its group and the answers about each picture; and the official scores."""

rng = Random(0)


def put(path: str, *lines: Any) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text("\n".join(one if isinstance(one, str) else json.dumps(one) for one in lines))


def execute(script: str, arguments: str, **modules: Any) -> str:
    sys.modules.update(modules, megfile=SimpleNamespace(smart_open=open))
    with patch("sys.argv", [script, *arguments.split()]), redirect_stdout(io.StringIO()) as said:
        runpy.run_path(str(CLONES / script), run_name="__main__")
    return said.getvalue()


def uneven(groups: Any) -> list[str]:
    """Groups of different sizes, so that a mean of groups is no mean of prompts."""
    return [group for size, group in enumerate(groups, 2) for _ in range(size)]


def geneval() -> Recorded:
    rows = [
        (tag, [rng.random() < 0.6 for _ in range(4)]) for tag in uneven(["colors", "counting", "position"])
    ]
    put(
        "r.jsonl",
        *({"tag": tag, "metadata": n, "correct": one} for n, (tag, four) in enumerate(rows) for one in four),
    )
    said = execute("geneval/evaluation/summary_scores.py", "r.jsonl")
    scores = [*(f"{float(one) / 100:.4f}" for one in re.findall(r"= (.*)%", said)), said.split()[-1]]
    answers = [(tag, [[json.dumps({"correct": one})] for one in four]) for tag, four in rows]
    return answers, dict(zip(("Colors", "Count.", "Pos.", "Overall"), scores, strict=True))


def dpg() -> Recorded:
    marks = {
        "first": ["nn", "ny", "yn", "nn"],
        "chain": ["yyn", "yyy", "yny", "nyy"],
        "pair": ["yny", "nyy", "yyy", "nyy"],
    }
    answers = {
        name: [[{"y": "yes", "n": "no"}[one] for one in crop] for crop in crops]
        for name, crops in marks.items()
    }
    asked = {line.split(",")[-1]: line.split(",") for line in DPG.splitlines()}
    put("dpg.csv", DPG)
    Path("grids").mkdir()
    for name in marks:
        Image.frombytes("L", (2, 2), bytes(range(4))).save(f"grids/{name}.png")

    def vqa(query: dict[str, Any]) -> dict[str, str]:
        name, _, number, *_ = asked[query["question"]]
        return {"text": answers[name][query["image"].getpixel((0, 0))][int(number) - 1]}

    alone = MagicMock(num_processes=1, process_index=0, prepare=lambda model: model)
    stand_in = MagicMock(pipeline=lambda *_, **__: vqa, Accelerator=lambda: alone, gather_object=list)
    names = ("modelscope.pipelines", "modelscope.utils.constant", "accelerate", "accelerate.utils")
    options = "--image-root-path grids --resolution 1 --pic-num 4 --csv dpg.csv --res-path r.txt"
    said = execute("ELLA/dpg_bench/compute_dpg_bench.py", options, **dict.fromkeys(names, stand_in))
    scores = {
        name.capitalize(): f"{float(one):.6f}" for name, one in sorted(re.findall(r"\t(\w+): (.*)", said))
    }
    return list(answers.items()), scores | {"Overall": f"{float(said.split()[-1]):.6f}"}


def wise() -> Recorded:
    sizes = {"Cultural": 400, "Time": 167, "Space": 133, "Bio.": 100, "Phys.": 100, "Chem.": 100}
    marks = dict(zip(sizes, ("221", "012", "120", "002", "100", "021"), strict=True))
    rows = [
        dict(zip(("consistency", "realism", "aesthetic_quality"), map(int, marks[group]), strict=True))
        for group, size in sizes.items()
        for _ in range(size)
    ]
    put("r.jsonl", *(row | {"prompt_id": number} for number, row in enumerate(rows, 1)))
    scores = execute("WISE/WISE_legacy/Calculate.py", "r.jsonl").split()[-7:]
    form = "Consistency: {}\n**Realism**: {}\nAesthetic Quality: {}"
    return [(group, [[form.format(*one)]]) for group, one in marks.items()], dict(
        zip((*sizes, "Overall"), scores, strict=True)
    )


def prism() -> Recorded:
    rows = [
        (track, [json.dumps({"score": rng.choice([*range(11), "good", None])}) for _ in range(2)])
        for track in uneven(TRACKS)
    ]
    for number, (track, answers) in enumerate(rows):
        for aspect, answer in zip(("alignment", "aesthetic"), answers, strict=True):
            put(f"{aspect}/{track}/{number}.jsonl", answer)
    sys.modules["demjson3"] = MagicMock()
    with redirect_stdout(io.StringIO()) as said:
        runpy.run_path(str(CLONES / "prism-bench/evaluation/eval_gpt41.py"))["summarize_results"](
            Path(), TRACKS, 100
        )
    scores = [
        f"{10 * float(one):.1f}" for one in re.findall(r"(?i)combined average.*: +(.*)", said.getvalue())
    ]
    names = ("Imag.", "Entity", "Text Rend.", "Style", "Affect.", "Comp.", "Long Text", "Overall")
    return [(track, [answers]) for track, answers in rows], dict(zip(names, scores, strict=True))


def imgedit() -> Recorded:
    form = "Brief reasoning: 2 flaws.\nCompliance: {}\nNaturalness: {}\nPhysics & Detail: {}"
    rows = [
        (kind, form.format(*rng.choices(range(1, 6), k=3))) for kind in uneven(["add", "compose", "style"])
    ]
    rows.append(("add", "I cannot help with that."))
    put("answers", {n: answer for n, (_, answer) in enumerate(rows)})
    put("edits", {n: {"edit_type": kind} for n, (kind, _) in enumerate(rows)})
    execute(
        "ImgEdit/Benchmark/Basic/step1_get_avgscore.py", "--result_json answers --average_score_json means"
    )
    execute(
        "ImgEdit/Benchmark/Basic/step2_typescore.py",
        "--average_score_json means --basic_edit edits --typescore_json kinds",
    )
    scores = (f"{one:.6f}" for one in json.loads(Path("kinds").read_text()).values())
    return [(kind, [[answer]]) for kind, answer in rows], dict(
        zip(("Add", "Hybrid", "Style"), scores, strict=True)
    )


def omnicontext() -> Recorded:
    rows = [
        (task, rng.choices(range(11), k=2))
        for task in uneven(["single_character", "single_object", "scene_object"])
    ]
    for number, (task, (follows, consistent)) in enumerate(rows):
        put(
            f"m/gpt4dot1/{task}/{number}.jsonl",
            {"instruction_language": "en", "PF_score": follows, "SC_score": consistent},
        )
    said = execute("OmniGen2/omnicontext/calculate_statistics.py", "--save_path . --model_name m")
    scores = {
        start + name: score
        for line, start in (("single_character", "Character "), ("single_object", "Object "), ("Average", ""))
        for name, score in zip(
            ("PF", "SC", "Overall"), re.findall(f"\n{line}: (.*)", said)[0].split(", "), strict=True
        )
    }
    return [(task, [[json.dumps({"score": one}) for one in two]]) for task, two in rows], scores


def gedit() -> Recorded:
    script = "Step1X-Edit/GEdit-Bench/calculate_statistics.py"
    groups = runpy.run_path(str(CLONES / script))["GROUPS"]
    rows = [
        (group, [rng.choices(range(11), k=2) for _ in range(2)]) for group in [*groups, *uneven(groups[:3])]
    ]
    head = "source_image,edited_image,instruction,intersection_exist,instruction_language,"
    head += "sementics_score,quality_score"
    for group in groups:
        lines = (
            f",,,True,en,{min(semantics)},{min(quality)}"
            for one, (semantics, quality) in rows
            if one == group
        )
        put(f"m/gpt4o/eval_results_new/m_{group}_gpt_score.csv", head, *lines)
    scores = re.findall("Average: (.*)", execute(script, "--save_path . --model_name m"))[0].split(", ")
    answers = [(group, [[json.dumps({"score": one}) for one in two]]) for group, two in rows]
    return answers, dict(zip(("G_SC", "G_PQ", "Overall"), scores, strict=True))


if __name__ == "__main__":
    CLONES = Path(sys.argv[1]).absolute()
    with TemporaryDirectory() as folder, chdir(folder):
        lines = [
            f'"{one.__name__}": {json.dumps(one())}'
            for one in (geneval, dpg, wise, prism, imgedit, omnicontext, gedit)
        ]
    Path(__file__).with_name("official.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")
