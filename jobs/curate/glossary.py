"""Hold the advice that the glossaries of several families share.

A family's `glossary.py` has two tables. `COLUMNS` describes its catalogue columns, by a pattern of stage
names. `HINTS` says how to keep the records that no numeric limit has rejected; `assets/checks/advice.py`
explains its keys and placeholders.
"""

from nextscale.jobs.common.vlm.settings import SUGGESTED_MODEL

MODEL_HINT = (
    f"Set {{vlm.kind=transformers}} and vlm.model={SUGGESTED_MODEL} or a larger model; or, for a server, "
    "vlm.kind=openai with its vlm.base_url and vlm.model"
)
