"""Name the setting that would shorten an asset, given the resource that limits it."""

from __future__ import annotations

from nextscale.jobs.plan.estimate.curation_work import CAPTION, DEDUPLICATE, FILTER
from nextscale.jobs.plan.estimate.hours import Estimate
from nextscale.jobs.plan.estimate.steps import Work

_BY_JOB = {
    "curate.t2i.main_subject.locate": "set curation.t2i.main_subject=null to keep photos whole",
    "curate.t2i.main_subject.typical": "set curation.t2i.main_subject=null to keep photos whole",
    "curate.pictures.embed": "choose a smaller `encoder` in the family's curation",
    "curate.understanding.read": "set curation.understanding.text_rich=null to skip OCR",
    "curate.video.track": "set curation.video.flow.kind=dis",
    "tokenize.semantic.train": "lower tokenizer.semantic.steps",
    "tokenize.diffusion.train": "lower the stage's `steps` in the section `diffusion`",
    "tokenize.tokenizer.assess": "lower tokenizer_evaluation.pictures",
    "generate.replay.run": "lower replay.images",
    "generate.replay.texts": "lower replay.texts.count",
    "reinforce.run": "lower reinforcement.steps",
    "reinforce.compare": "lower reinforcement.compare.samples",
    "evaluate.run": "lower evaluation.samples_per_prompt",
    "evaluate.metrics_job": "lower metrics.samples",
    "evaluate.families.run": "lower family_evaluation.examples",
    "evaluate.tasks.run": "lower task_evaluation.examples",
}

_BY_LIMIT = {
    "cores": "use more cores (--cpus)",
    "GPUs": "use more GPUs (--gpus)",
    "answers": "use more GPUs (--gpus)",
    "driver": "no setting helps, because most of it runs in a single process",
    "writing": "put the home on a faster disk (--write-speed)",
}


def advise_shortening(work: Work, estimate: Estimate) -> str:
    """Return a clause that says how to make an asset faster, such as `lower reinforcement.steps`."""
    if estimate.limit == "writing" and work.step.job != "pack.run":
        return _BY_LIMIT["writing"]
    return _find_setting(work, estimate) or _BY_JOB.get(work.step.job) or _BY_LIMIT[estimate.limit]


def _find_setting(work: Work, estimate: Estimate) -> str | None:
    """Return the advice for a job whose remedy depends on its settings."""
    job, settings, name = work.step.job, work.step.settings, work.step.key.rpartition("/")[2]
    if job == "train.run":
        stage = settings.stage
        own = [key for key in ("steps", "tokens", "epochs") if getattr(stage, key)]
        return f"lower stages.{name}.{own[0] if own else 'readings.max_steps'}"
    if job == "tokenize.tokenizer.train":
        return f"lower tokenizer.{name}.steps, or set tokenizer.autoencoder to a published one"
    if job == "pack.run":
        is_limited = settings.packing.max_packs
        return "lower tokens.views.count" if is_limited else f"set stages.{name}.packing.max_packs"
    if job == "tokenize.extract.run" and work.step.levels:
        views = settings.tokens.views
        if settings.tokens.device == "cpu":
            return "set tokens.device=cuda on a machine with a GPU"
        return "set tokens.views.flip=false" if views and views.flip and estimate.limit == "GPUs" else None
    if job in (FILTER, DEDUPLICATE) and settings.altered_copies:
        return f"set curation.t2i.altered_copies={'null' if job == FILTER else 'within_drops'}"
    if job == CAPTION and work.answers:
        return "give the photos captions, or limit the VLM with curation.t2i.captions.max_asked"
    if job == "benchmarks.draw":
        return f"lower benchmarks.{name}.limit"
    return "choose a smaller vlm.model, or use more GPUs" if work.answers else None
