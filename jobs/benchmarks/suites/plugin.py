"""Define the protocol of a user's own benchmark, whose plug-in gives each image one number.

Each group's score is the mean of its images, and the overall score is the mean of the groups. A question's
text is the prompt, and its facts are the prompt's metadata.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.jobs.benchmarks.suite import by_group
from nextscale.jobs.benchmarks.suites import geneval

SUITE = replace(
    geneval.SUITE,
    read=lambda *_: (),  # the plug-in supplies the prompts
    parse=lambda answer: (float(answer),),
    columns=by_group({}),
    prompts=None,
    checksum=None,
    table=None,
)
