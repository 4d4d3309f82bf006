"""What the columns of the published tables mean: one glossary, for every page that shows a table."""

from __future__ import annotations

from fnmatch import fnmatchcase

from nextscale.jobs.curate.scores.settings import score_name

Glossary = dict[str, str]
"""Descriptions by column. A name that ends in `*` stands for all that begin like it; `{}` is their rest."""


def describe_column(asset_key: str, column: str) -> str | None:
    """What a column means in the first table of an asset such as `t2i/filtered`; None if it is not known."""
    if column == score_name(asset_key):
        return _SCORE
    for assets, glossary in _GLOSSARIES:
        if not fnmatchcase(asset_key, assets):
            continue
        for name, words in glossary.items():
            if fnmatchcase(column, name):
                return words.format(column.removeprefix(name.removesuffix("*")))
    return None


_SCORE = "What the plug-in of this name returned; null if it failed."

_RECORDS = {
    "sample_id": "The record's id: a 64-bit hash of its content.",
    "source": "The record's name in its source.",
    "status": "Whether the record was kept, rejected or errored.",
    "reason": "Why the record was not kept.",
    "detail": "More about the reason, such as the measure and its limit.",
    "stage": "The stage that decided about the record.",
    "shard": "The shard of the source that holds the record.",
    "unit": "The unit of work that handled the record; its files have this name.",
    "offset": "The first byte of the image in the tar of its unit.",
    "subset": "The subset of the data that the record belongs to.",
    "part": "For a mix of sources: the part that it comes from.",
    "group": "The group, such as an album or a page, in which the picture appeared.",
    "caption": "The caption that the source gives.",
    "caption_problem": "Why the source's caption could not be read.",
    "truth": "For generated data: what it really shows, as JSON.",
    "metadata": "Anything else from the source, such as the licence, as JSON.",
    "licence": "The record's licence, as its source states it or the recipe declares it.",
    "blurred_faces": "How many faces were blurred in the document's images.",
    "language": "The text's language, as a code of ISO 639; `und` if it is undetermined.",
    "overlaps": "The benchmark and the item that the record overlaps most.",
    "hosts": "The hosts that were asked for a fetched image: several after redirects.",
    "duplicate_of": "The id of the record that this one is a copy of.",
    "parent": "The id of the text-to-image document that it was made from.",
}

_PICTURES = {
    "bytes": "Size of the file, in bytes.",
    "sha256": "Checksum of the file.",
    "format": "File format of the picture.",
    "width": "Width in pixels.",
    "height": "Height in pixels.",
    "entropy": "Entropy of the luminance histogram, in bits; low for a plain picture.",
    "sharpness": "Variance of the luminance's Laplacian; low for a blurred picture.",
    "contrast": "Standard deviation of the luminance, which goes from 0 to 255.",
    "colourfulness": "0 is grey; from about 80 a picture is highly colourful.",
    "border": "Share of the area outside the box around all that is unlike the corner.",
    "frame": "Share of the area in bands along the sides.",
    "perceptual_hash": "64 bits, of which few differ between pictures that look alike.",
    "aesthetic": "How good the picture looks; higher is better.",
}

_LISTINGS = {
    "shard": "The shard that the file belongs to: what one unit of work reads.",
    "records": "Records in the shard; 0 if the listing cannot tell.",
    "start": "Number of the shard's first record, if it is generated or a span of rows.",
    "uri": "Where the file is.",
    "bytes": _PICTURES["bytes"],
    "version": "Changes when the file changes.",
}

_FETCHED = {
    "url": "The picture's address.",
    "http_status": "Status code of the server's answer.",
    "attempts": "How often it was tried, over all rounds.",
    "content_type": "The file's media type.",
    "tar": "The tar of this output that holds the picture.",
    "member": "The picture's name in its tar.",
}

_T2I = _PICTURES | {
    "similarity": "For a duplicate by meaning: cosine between its embedding and the other picture's.",
    "topic": "The topic found for the picture.",
    "subtopic": "The subtopic within it; null if the topic has none.",
    "topic_probability": "How probable the encoder finds this topic, from 0 to 1.",
    "text": "The document's caption: the source's or a model's.",
}

_FOUND_TEXT = {
    "found_text": "The text in the picture, from top to bottom.",
    "characters": "Length of the text in the picture.",
    "confidence": "The reader's mean confidence in the lines, from 0 to 1.",
    "area": "Share of the picture that the text covers.",
}

_UNDERSTANDING = {
    "task": "The kind of question.",
    "question": "What is asked about the picture.",
    "answer": "The answer to learn.",
    "pictures": "Checksum, format and size of each picture of the dialogue.",
    "turns": "Number of turns in the dialogue.",
    "characters": "Length of all turns together.",
    "bytes": "Size of all its pictures, in bytes.",
    "opening": "The start of the first turn.",
}

_SYNTHETIC = {
    "maker": "What was edited: a generated scene, a cutout, or the whole picture.",
    "parents": "The ids of the documents that it was made from.",
    "width": _PICTURES["width"],
    "height": _PICTURES["height"],
}

_EDITS = {
    "instruction": "What the edit should do.",
    "source_task": "The kind of edit, as the source names it.",
    "bytes": "Size of all its pictures, in bytes.",
    "picture_bytes": "Size of each picture in bytes; the result is last.",
    "sha256": "Checksum of each picture.",
    "format": "File format of each picture.",
    "width": "Width of each picture, in pixels.",
    "height": "Height of each picture, in pixels.",
    "compared": "Which input picture is compared with the result, counted from 0.",
    "changed": "Share of the pixels that differ visibly.",
    "left": "Left edge of the box around the change, as a share of the width.",
    "top": "Top edge of the box around the change, as a share of the height.",
    "right": "Right edge of the box around the change, as a share of the width.",
    "bottom": "Bottom edge of the box around the change, as a share of the height.",
    "ssim": "Structural similarity outside the change; 1 if nothing differs there.",
    "psnr": "Peak signal-to-noise ratio outside the change, in decibels.",
    "hash_distance": "Bits in which the perceptual hashes before and after differ, of 64.",
    "task": "The kind of edit.",
    "task_by": "What named the task: the source, the truth, the instruction's words, or a model.",
    "follows": "Whether the result follows the instruction.",
    "score": "The judge's score, from 0 to 10.",
    "verdict": "The judge's reason.",
    "judge": "What judged the edit: the truth, the measures, or a model.",
    "made_by": "The asset that the edit comes from.",
}

_SUBJECTS = _PICTURES | {
    "reference": "Name of the picture that shows the subject to the model.",
    "target": "Name of the picture that the model learns to draw.",
    "similarity": "Cosine between the embeddings of the two pictures.",
    "subject": "What both pictures show.",
    "subject_type": "The kind of subject.",
    "instruction": "The words that ask for the target, given the reference.",
}

_LOOKS = ("entropy", "sharpness", "contrast", "colourfulness", "border", "frame", "perceptual_hash")

_CLIPS = {
    **_PICTURES,
    **{name: f"{_PICTURES[name]} Of the middle frame." for name in _LOOKS},
    "bytes": "Size of the clip's video, in bytes.",
    "sha256": "Checksum of the clip's video; in an object store, its version.",
    "start": "Where the clip starts in its video, in seconds.",
    "end": "Where the clip ends in its video, in seconds.",
    "fps": "Frames per second; 0 if the file does not say.",
    "aesthetic": "How good the middle frame looks, from 0 to 10.",
    "rated": "Whether the source gives scores of its own.",
    "looks_rank": "Place among the clips left by aesthetic score, best first, as a share; 0 if rated.",
    "clarity_rank": "Place among the clips left by sharpness, best first, as a share; 0 if rated.",
    "crop": "Left, top, right and bottom of what is inside black bars, in pixels; null without bars.",
    "class": "The recipe's class whose words are in the caption; empty if there is none.",
    "intervals": "The motion measured in each interval of the clip.",
    "change": "Share of the picture that changes beyond the camera's motion, in the liveliest interval.",
    "speed": "How fast things move against the camera in the liveliest interval, in diagonals per second.",
    "camera": "How fast the camera moves the picture in the liveliest interval, in diagonals per second.",
    "camera_kind": "How the camera moves in the liveliest interval.",
    "magnitude": "Mean optical flow in the interval with the most, in diagonals per second.",
    "direction_variance": "How much the directions differ in the interval with the most flow, from 0 to 1.",
    "frames": "Times of the frames chosen for the document, in seconds of the video.",
}

_TEXTS = {
    "turns": "Turns of a dialogue, with that of the system; null for any other text.",
    "sha256": "Checksum of the text.",
    "opening": "The start of the text.",
    "characters": "Length of the text.",
    "words": "Number of words.",
    "word_length": "Average characters per word.",
    "symbols": "Hash signs and ellipses per word.",
    "alphabetic": "Share of the words that have a letter.",
    "stop_words": "Number of different stop words.",
    "bullet_lines": "Share of the lines that start with a bullet.",
    "ellipsis_lines": "Share of the lines that end with an ellipsis.",
    "repeated_lines": "Share of the lines that repeat another.",
    "top_phrase": "Share of the characters in the most frequent pair of words, if it is repeated.",
    "signature": "MinHash of the text, by which near duplicates are found.",
    "drop": "The drop that the text comes from.",
}

_THINKING = _PICTURES | {
    "instruction": "The request for the picture.",
    "reasoning": "The thoughts that lead from the instruction to the picture.",
}

_IN_CONTEXT = {
    "task": "The task of the query and of its examples.",
    "instruction": "The instruction of the query's edit, even if the document leaves it out.",
    "parents": "Sample ids of its edits: the examples, then the query.",
    "origin": "Hash of what the query's result was made from, which decides whether it is held out.",
    "query": "The sample id of the document.",
    "condition": "Which examples the model saw before the query.",
    "error": "Mean absolute difference from the pixels of the true result, from 0 to 1.",
}

_FACES = {
    "member": _FETCHED["member"],
    "faces": "Number of faces found.",
    "largest": "Share of the picture that the largest face covers.",
    "reason": "Why the picture was not searched.",
}

_DOCUMENTS = {
    "attempts": "For an errored document: how often it was tried.",
    "family": "The document's family of data.",
    "tokens": "Positions that the document takes in a pack.",
    "pairs": "Pairs of query and key that its attention mask allows.",
    "schedules": "The schedule of scales of each of its pictures.",
    "portion": "The portion of the mixture that it belongs to.",
    "cost": "FLOPs of its forward pass.",
    "packs": "Every pack that holds it.",
}

_STEPS = {
    "step": "The training step, counted from 1.",
    "learning_rate": "The step's learning rate.",
    "gradient_norm": "Length of the gradient, before clipping.",
    "skipped": "1 if the step changed nothing, because its gradient was too large or not finite.",
}

_TOKENIZER = _STEPS | {
    "loss": "Weighted sum of the tokenizer's losses.",
    "loss/reconstruction": "Mean squared error of the pixels, which go from -1 to 1.",
    "loss/perceptual": "Perceptual distance (LPIPS) between pictures and reconstructions.",
    "loss/adversarial": "Low if the discriminator takes reconstructions for real pictures.",
    "loss/discriminator": "The discriminator's hinge loss; low if it recognizes reconstructions.",
    "loss/codebook": "Distance between codes and features; it moves the codes.",
    "loss/commitment": "Distance between codes and features; it moves the encoder.",
    "loss/semantic": "1 minus the cosine between the decoded semantic features and the teacher's.",
}

_TRAINING = _STEPS | {
    "loss": "Weighted mean loss, in nats per token.",
    "loss/text": "Loss of text, in nats per token.",
    "loss/scale_*": "Loss of scale {} of the pictures, in nats per token.",
    "loss/family/*": "Loss of the {} documents, in nats per token.",
    "loss/held_out": "Loss of documents that no stage trains on, at each checkpoint.",
    "held_out/image": "The same for their image tokens alone, without scale weights.",
    "held_out/text": "The same for their text tokens alone.",
    "tokens": "Tokens of the step's documents, without padding.",
    "tokens/text": "Text tokens that count in the loss.",
    "tokens/scale_*": "Tokens of scale {} that count in the loss.",
    "weight": "Sum of the tokens' weights in the loss.",
    "flops": "FLOPs of the step, forward and backward.",
}

_REINFORCEMENT = {
    "loss": "The policy's loss per scored code; about 0 whatever it learns.",
    "reward/*": "Mean of the reward '{}' over the pictures of the round.",
    "kl": "Divergence from the model that it started from, in nats per code.",
    "clipped": "Share of the codes that are clipped, and so no longer learn.",
    "entropy": "The policy's entropy, in nats per code; it falls in a collapse.",
    "diversity": "Share of the scored codes in which two pictures of a prompt differ.",
    "max_log_ratio": "Largest difference between the trainer's log-probabilities and the sampled ones.",
    "pictures": "Pictures drawn in the round.",
    "pictures_learnt": "Pictures in groups with different rewards: only these teach something.",
    "pictures_unjudged": "Pictures without a reward.",
}

_RECONSTRUCTIONS = {
    "stage": "The tokenizer's training that is measured.",
    "level": "The level of resolution.",
    "schedule": "The pictures' schedule of scales, or 'all'.",
    "pictures": "Number of pictures measured.",
    "psnr": "Mean peak signal-to-noise ratio, in decibels; higher is better.",
    "ssim": "Mean structural similarity; 1 is best.",
    "lpips": "Mean perceptual distance; 0 is best.",
    "rfid": "Frechet distance between Inception features of pictures and reconstructions; 0 is best.",
    "codebook_use": "Share of the codes that occur.",
    "dead_codes": "Number of codes that do not occur.",
    "perplexity": "How many equally frequent codes would have the same entropy.",
}

_DECODERS = {
    "decoder": "The tokenizer's (vq) or the diffusion decoder, and how many times it enlarges.",
    "scenes": "Number of pictures whose content is known.",
    "right": "Share of these in which all of it is still found.",
    "with_text": "Number of pictures in which text can be read.",
    "readable": "How alike the text read in these is to that read in the originals; 1 is best.",
    "sharpness": "Fine detail over that of the originals; below 1 is blurred, above it noisy.",
}

_PROMPTS = {
    "prompt": "What the model was asked to draw.",
    "tag": "The kind of prompt; null if its ground truth is not known.",
    "step": "The checkpoint's step; null for the finished training.",
    "sample": "The picture's number among those of its prompt.",
    "seed": "The seed that the picture was drawn with.",
    "clauses": "Each claim of the prompt, and whether it holds in the picture.",
    "score": "Share of the clauses that hold.",
    "passed": "Whether all clauses hold.",
    "chance": "Probability that a random picture passes.",
    "path": "The picture's file in this output.",
}

_BENCHMARKS: Glossary = {
    "id": "The prompt's name in the official files.",
    "group": "The kind of prompt, by which scores are averaged.",
    "path": "Of the picture, in the output of pictures/<stage>/<benchmark>.",
    "status": "Kept if every answer can be used; errored if the judge was out of reach.",
    "reason": "Why an answer cannot be used.",
    "score": "Of this picture alone, in the benchmark's unit.",
    "perfect": "Whether no score could be higher.",
    "answers": "What the scorer said to each question.",
    "values": "The numbers in each answer; null if it cannot be used.",
    "judge": "The version of the model that answered; null for other scorers.",
}

_SAMPLES: Glossary = {
    "width": "Of the image, in pixels.",
    "height": "Of the image, in pixels.",
    "plain": "Share of the image's outline that has a single colour.",
    "image": "Its copy, below this output's folder `data`.",
    "category": "One of the nine of EditCanvas.",
    "task": "The kind of instruction, within its category.",
    "instruction": "What a vision-language model asks of the image editor.",
}

_METRICS: Glossary = {
    "set": "held_out, training or own: generated from such prompts; else reconstructed, real or shuffled.",
    "sample_id": "Of the curated image whose caption is the prompt.",
    "path": "Of a generated or reconstructed image; for `own`, in the output of fixed_prompts.",
    "cosine": "Between the text encoder's embeddings of the image and of its prompt.",
    "picked": "1 if its prompt fits it best of all that compete; less after a tie.",
    "pixel_distance": "To the nearest training image: between normalised 16x16 thumbnails, from 0 to 2.",
    "pixel_nearest": "The id of that training image.",
    "encoder_distance": "To the nearest training image: between the encoder's unit vectors, from 0 to 2.",
    "encoder_nearest": "The id of that training image.",
    "copy": "Whether either is less than half as far as the next nearest training images are on average.",
}

_INDEX = _T2I | {
    "item": "The id of the benchmark's item.",
    "prompt": "Its prompt; null in the rows of its images and their mirror images.",
}

_GLOSSARIES: tuple[tuple[str, Glossary], ...] = (
    ("raw/*", _LISTINGS),
    ("*/fetched", _FETCHED),
    ("t2i/*", _T2I),
    ("understanding/read", _FOUND_TEXT),
    ("understanding/*", _UNDERSTANDING),
    ("edit/synthetic", _SYNTHETIC),
    ("edit/*", _EDITS),
    ("subject/*", _SUBJECTS),
    ("video/*", _CLIPS),
    ("text/*", _TEXTS),
    ("thinking/*", _THINKING),
    ("in_context/*", _IN_CONTEXT),
    ("tokenizer/faces", _FACES),
    ("tokenizer/semantic", {"loss": "Sigmoid loss of matching pictures with their captions."}),
    ("tokenizer/*", _TOKENIZER),
    (
        "diffusion/*",
        _TRAINING | {"loss": "Mean squared error of what the backbone predicts from noisy latents."},
    ),
    ("samples/*", _SAMPLES),
    ("index/*", _INDEX),
    ("tokens/*", _DOCUMENTS),
    ("packs/*", _DOCUMENTS),
    ("training/rl", _REINFORCEMENT),
    ("training/*", _TRAINING),
    ("evaluation/tokenizer", _RECONSTRUCTIONS),
    ("evaluation/diffusion", _RECONSTRUCTIONS | _DECODERS),
    ("evaluation/*/fixed_prompts", _PROMPTS),
    ("evaluation/*/in_context", _PROMPTS | _IN_CONTEXT),
    ("evaluation/*/metrics", _PROMPTS | _METRICS),
    ("evaluation/*", _PROMPTS | _BENCHMARKS),
    ("*", _RECORDS),
)
"""By pattern of asset keys. The first that knows a column describes it."""
