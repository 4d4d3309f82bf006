"""This module describes the columns of all output tables, for Dagster and the web UI to display."""

from __future__ import annotations

from fnmatch import fnmatchcase

from nextscale.infra.families import FAMILIES, families_with_records, import_family_module
from nextscale.jobs.curate.in_context.glossary import COLUMNS as IN_CONTEXT_COLUMNS
from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.curate.t2i.glossary import COLUMNS as T2I_COLUMNS

Glossary = dict[str, str]
"""A mapping from column names to their descriptions.

A name that ends in `*` matches all columns with that prefix. `{}` in its description is replaced by the rest
of the column's name.
"""


def describe_column(asset_key: str, column: str) -> str | None:
    """Return the description of a column in an asset's first table, or None if the column is unknown."""
    if column == score_name(asset_key):
        return _SCORE
    for assets, glossary in _GLOSSARIES:
        if not fnmatchcase(asset_key, assets):
            continue
        for name, words in glossary.items():
            if fnmatchcase(column, name):
                return words.format(column.removeprefix(name.removesuffix("*")))
    return None


_SCORE = "The value that this plug-in returned; null if it failed."

_RECORDS = {
    "sample_id": "The record's id: a 64-bit hash of its content.",
    "source": "The record's name in its source.",
    "status": "Whether the record was kept, rejected or errored.",
    "reason": "Why the record was not kept.",
    "detail": "More about the reason, such as the measure and its limit.",
    "stage": "The stage that kept or rejected the record.",
    "shard": "The shard of the source that holds the record.",
    "split": "The use of the dataset's own split: train, validation (held out), or test or other (left out).",
    "unit": "The work unit that processed the record; its files are named after it.",
    "offset": "Byte offset of the image in its unit's tar.",
    "subset": "The subset of the data that the record belongs to.",
    "part": "For a mix of sources: the part that it comes from.",
    "group": "The group, such as an album or a page, in which the image appeared.",
    "caption": "The original caption from the source.",
    "caption_problem": "Why the source's caption could not be read.",
    "text_change": "Why the text checks cleaned one of the record's texts, or left it out.",
    "text_doubt": "What may be wrong with a text that the text checks have kept.",
    "text_before": "The start of the text that was cleaned or doubted, as it was.",
    "truth": "For synthetic data: the ground truth, as JSON.",
    "metadata": "Other fields from the source, such as the licence, as JSON.",
    "licence": "The record's licence, as its source states it or the recipe declares it.",
    "blurred_faces": "How many faces were blurred in the document's images.",
    "language": "The text's language, as an ISO 639 code; `und` if it is undetermined.",
    "overlaps": "The benchmark and the item that the record overlaps most.",
    "hosts": "The hosts contacted to fetch the image; more than one after redirects.",
    "duplicate_of": "The id of the record that this one is a copy of.",
    "parent": "The id of the text-to-image document that it was derived from.",
}

_LISTINGS = {
    "shard": "The shard that the file belongs to; each work unit reads one shard.",
    "records": "Records in the shard; 0 if the listing does not count them.",
    "start": "Index of the shard's first record, for synthetic data or a range of rows.",
    "uri": "The file's path or URI.",
    "bytes": IMAGE_COLUMNS["bytes"],
    "version": "Changes when the file changes.",
}

_FETCHED = {
    "url": "The image's URL.",
    "http_status": "HTTP status code of the response.",
    "attempts": "Number of attempts, across all rounds.",
    "content_type": "The file's media type.",
    "tar": "The tar of this output that holds the image.",
    "member": "The image's name in its tar.",
}

_FACES = {
    "member": _FETCHED["member"],
    "faces": "Number of faces found.",
    "largest": "Share of the image that the largest face covers.",
    "reason": "Why face detection skipped the image.",
}

_DOCUMENTS = {
    "attempts": "For an errored document: the number of attempts.",
    "family": "The document's family (task type).",
    "tokens": "The document's length in a pack, in tokens.",
    "pairs": "Number of query-key pairs that its attention mask allows.",
    "schedules": "The scale schedule of each of its images.",
    "portion": "The portion of the mixture that it belongs to.",
    "cost": "FLOPs of its forward pass.",
    "packs": "The packs that contain it.",
    "piece": "Its number among the pieces of a text that is too long for a pack.",
}

_STEPS = {
    "step": "The training step, counted from 1.",
    "learning_rate": "The step's learning rate.",
    "gradient_norm": "Gradient norm, before clipping.",
    "skipped": "1 if the step was skipped because its gradient was too large or not finite.",
    "gradient_scale": "The loss scale of a step in float16.",
    "overflow": "1 if the step was skipped because its gradient overflowed float16.",
}

_TOKENIZER = _STEPS | {
    "loss": "Weighted sum of the tokenizer's losses.",
    "loss/reconstruction": "Mean squared error of the pixels, which range from -1 to 1.",
    "loss/l1": "Mean absolute error of the pixels.",
    "loss/margin": "Hinge loss of pure black and white pixels; 0 once they are safely beyond the range.",
    "loss/perceptual": "Perceptual distance (LPIPS) between images and reconstructions.",
    "loss/adversarial": "The generator's adversarial loss; low if reconstructions fool the discriminator.",
    "loss/discriminator": "The discriminator's hinge loss; low if it recognizes reconstructions.",
    "loss/codebook": "Distance between codes and features; updates the codebook.",
    "loss/commitment": "Distance between codes and features; updates the encoder.",
    "loss/semantic": "Cosine distance between the decoded semantic features and the teacher's.",
}

_TRAINING = _STEPS | {
    "loss": "Weighted mean loss, in nats per token.",
    "loss/text": "Loss on text, in nats per token.",
    "loss/scale_*": "Loss on scale {} of the images, in nats per token.",
    "loss/family/*": "Loss on the {} documents, in nats per token.",
    "loss/held_out": "Validation loss on held-out documents, at each checkpoint.",
    "held_out/image": "Validation loss on image tokens only, without scale weights.",
    "held_out/text": "Validation loss on text tokens only.",
    "held_out/prose": "Loss on some fixed prose, which shows whether a language model keeps its language.",
    "tokens": "Number of tokens in the step, without padding.",
    "tokens/text": "Text tokens that count in the loss.",
    "tokens/scale_*": "Tokens of scale {} that count in the loss.",
    "weight": "Sum of the tokens' weights in the loss.",
    "flops": "FLOPs of the step, forward and backward.",
}

_REINFORCEMENT = {
    "loss": "Policy loss per scored code; it stays near 0 even while the policy improves.",
    "reward/*": "Mean of the reward '{}' over the images of the round.",
    "kl": "KL divergence from the reference model, in nats per code.",
    "clipped": "Share of the codes that are clipped, and so get no gradient.",
    "entropy": "The policy's entropy, in nats per code; it drops in a mode collapse.",
    "diversity": "Share of the scored codes in which two images of a prompt differ.",
    "max_log_ratio": "Largest difference between the trainer's log-probabilities and the sampled ones.",
    "pictures": "Number of images generated in the round.",
    "pictures_learnt": "Images in groups with unequal rewards; only these have a nonzero advantage.",
    "pictures_unjudged": "Images without a reward.",
}

_RECONSTRUCTIONS = {
    "stage": "The tokenizer training stage that is evaluated.",
    "level": "The resolution level.",
    "schedule": "The images' scale schedule, or 'all'.",
    "pictures": "Number of images evaluated.",
    "psnr": "Mean peak signal-to-noise ratio, in decibels; higher is better.",
    "ssim": "Mean structural similarity; 1 is best.",
    "lpips": "Mean perceptual distance; 0 is best.",
    "rfid": "Fréchet distance between Inception features of images and reconstructions; 0 is best.",
    "codebook_use": "Codebook utilisation: the share of codes that are used.",
    "dead_codes": "Number of codes that are never used.",
    "perplexity": "Codebook perplexity: the effective number of codes in use.",
}

_DECODERS = {
    "decoder": "The tokenizer's decoder (vq) or the diffusion decoder, with its upscaling factor.",
    "scenes": "Number of images with a known ground truth.",
    "right": "Share of those images that still match their ground truth after decoding.",
    "with_text": "Number of images with legible text.",
    "readable": "Similarity between the OCR text of those images and of their originals; 1 is best.",
    "sharpness": "Fine detail relative to the originals; below 1 is blurred, above 1 is noisy.",
}

_PROMPTS = {
    "prompt": "The prompt given to the model.",
    "tag": "The kind of prompt; null if its ground truth is not known.",
    "step": "The checkpoint's step; null for the final checkpoint.",
    "sample": "The image's index among the samples of its prompt.",
    "seed": "The seed that the image was generated with.",
    "clauses": "Each claim of the prompt, and whether it holds in the image.",
    "score": "Share of the clauses that hold.",
    "passed": "Whether all clauses hold.",
    "chance": "Probability that a random image passes.",
    "path": "The image's file in this output.",
}

_REWARDS: Glossary = {
    "pair": "The number of a prompt and seed, from which both models generated an image.",
    "model": "The model that generated the image: the one before GRPO, or the one after.",
    "reward/*": "The image's score from the reward '{}'; null if it has none.",
}

_BENCHMARKS: Glossary = {
    "id": "The prompt's name in the official files.",
    "group": "The kind of prompt, by which scores are averaged.",
    "path": "The image's file in the output of `pictures/<stage>/<benchmark>`.",
    "status": "Kept if every answer is usable; errored if the judge was unreachable.",
    "reason": "Why an answer cannot be used.",
    "score": "The score of this image, in the benchmark's unit.",
    "perfect": "Whether the image has the maximum score.",
    "answers": "The scorer's answer to each question.",
    "values": "The numbers in each answer; null if it cannot be used.",
    "judge": "The version of the model that answered; null for other scorers.",
}

_SAMPLES: Glossary = {
    "width": IMAGE_COLUMNS["width"],
    "height": IMAGE_COLUMNS["height"],
    "plain": "Share of the image's outline that has a single colour.",
    "image": "Path of the image's copy, in this output's `data` folder.",
    "category": "One of the nine EditCanvas categories.",
    "task": "The kind of instruction, within its category.",
    "instruction": "The editing instruction, written by a vision-language model.",
}

_METRICS: Glossary = {
    "set": "The image set: held_out, training or own (generated), or reconstructed, real or shuffled.",
    "sample_id": "The id of the curated image whose caption is the prompt.",
    "path": "The file of a generated or reconstructed image; for `own`, in the output of fixed_prompts.",
    "cosine": "CLIP score: cosine similarity between the embeddings of the image and its prompt.",
    "picked": "Retrieval accuracy: 1 if the image's own prompt ranks first; less in a tie.",
    "pixel_distance": "Distance to the nearest training image, by normalised 16x16 thumbnails, from 0 to 2.",
    "pixel_nearest": "The id of that training image.",
    "encoder_distance": "Distance to the nearest training image, by unit-length embeddings, from 0 to 2.",
    "encoder_nearest": "The id of that training image.",
    "copy": "Whether either distance is under half the mean distance to the next nearest training images.",
}

_FAMILIES = {
    "example": "The sample id of the held-out document.",
    "family": "The document's family.",
    "record": "The name of the record that the document was made from.",
    "tokens": "The number of the document's tokens that have a loss.",
    "loss_at_start": "The document's loss before the first stage, in nats per token.",
    "loss": "The document's loss after the evaluated stage, in nats per token.",
    "own_inputs": "The loss of the target, given the document's own input images.",
    "shuffled_inputs": "The loss of the target, given the input images of another document.",
    "instruction": "The text between the input image and the target.",
    "target": "The true answer, if it is a text.",
    "generated": "The model's answer, if it is a text.",
    "input_path": "The file with the input image, relative to the output.",
    "target_path": "The file with the true target image.",
    "path": "The file with the generated image.",
    "similarity": "The cosine similarity of the generated image and the target, by the encoder's embeddings.",
    "similarity_of_copy": "The same similarity for a copy of the input image.",
    "pixel_error": "The mean absolute difference between the generated image and the target, from 0 to 1.",
    "pixel_error_of_copy": "The same difference for a copy of the input image.",
    "similarity_of_tokenized_copy": "The similarity of the target and the input image after the tokenizer.",
    "pixel_error_of_tokenized_copy": "The difference between the target and the input after the tokenizer.",
    "similarity_at_start": "The similarity of the target and the result from before the first stage.",
    "pixel_error_at_start": "The difference between the target and the result from before the first stage.",
    "word_overlap": "The F1 score of the words that the model's answer shares with the true answer.",
    "word_overlap_at_start": "The same score for the answer from before the first stage.",
}

_INDEX = T2I_COLUMNS["*"] | {
    "item": "The id of the benchmark's item.",
    "prompt": "The item's prompt; null in the rows for its images and their flipped copies.",
}

_GLOSSARIES: tuple[tuple[str, Glossary], ...] = (
    ("raw/*", _LISTINGS),
    ("*/fetched", _FETCHED),
    *(
        (f"{family}/{stages}", glossary)
        for family in FAMILIES
        for stages, glossary in import_family_module(family, "glossary").COLUMNS.items()
    ),
    *((f"{family}/*", IMAGE_COLUMNS) for family in families_with_records("image")),
    ("tokenizer/faces", _FACES),
    ("tokenizer/semantic", {"loss": "Sigmoid contrastive loss between images and their captions."}),
    ("tokenizer/*", _TOKENIZER),
    (
        "diffusion/*",
        _TRAINING | {"loss": "Mean squared error of the backbone's prediction from noisy latents."},
    ),
    ("samples/*", _SAMPLES),
    ("index/*", _INDEX),
    ("tokens/*", _DOCUMENTS),
    ("packs/*", _DOCUMENTS),
    ("training/rl", _REINFORCEMENT),
    ("training/*", _TRAINING),
    ("evaluation/tokenizer", _RECONSTRUCTIONS),
    ("evaluation/diffusion", _RECONSTRUCTIONS | _DECODERS),
    ("evaluation/rl/rewards", _PROMPTS | _REWARDS),
    ("evaluation/*/fixed_prompts", _PROMPTS),
    ("evaluation/*/in_context", _PROMPTS | IN_CONTEXT_COLUMNS["*"]),
    ("evaluation/*/families", _FAMILIES),
    ("evaluation/*/metrics", _PROMPTS | _METRICS),
    ("evaluation/*", _PROMPTS | _BENCHMARKS),
    ("*", _RECORDS),
)
"""Pairs of an asset key pattern and a glossary. The first matching glossary that has a column describes it.
"""
