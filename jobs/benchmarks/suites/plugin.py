"""The protocol of a user's own benchmark: a number for each image, its mean by group, and the mean of groups.

A question has the prompt as its text and the prompt's metadata as its facts.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.jobs.benchmarks.suite import by_group
from nextscale.jobs.benchmarks.suites import geneval

SUITE = replace(
    geneval.SUITE,
    read=lambda *_: (),  # the plug-in has the prompts
    parse=lambda answer: (float(answer),),
    columns=by_group({}),
    prompts=None,
    checksum=None,
    table=None,
)
