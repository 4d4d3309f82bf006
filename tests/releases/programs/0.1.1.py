"""Written for 0.1.1: reads the packs of `home`, and generates from one of their captions."""

from pathlib import Path

import torch

from nextscale.jobs.common.formats.token_readers import PackReader, read_on
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import TextPart

packs = PackReader([str(one) for one in Path("home/packs/alignment").iterdir() if one.is_dir()])
documents = [one for _, pack in read_on(packs, 0) for one in pack]
(schedule,) = packs.schedules(0).values()
caption = next(one for one in documents[0].segments if one.kind == "text")

model = NextScaleTransformer.from_pretrained("exported/transformer")
request = Request(seed=1, context=(TextPart(caption.ids, loss=False),), schedule=schedule)
(written,) = generate(model, [request], SamplingOptions(guidance=3.0))
codes = torch.as_tensor(written[-1].targets)
image = ImageTokenizer.from_pretrained("exported/decoder").decode(codes[None], schedule)
print(len({one.sample_id for one in documents}), codes.tolist(), tuple(image.shape))
