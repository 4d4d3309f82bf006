"""Clean a training text, and reject a text that is a refusal, an error message or another fault.

`check_text` is the entry point. A text by a model is cut or rejected at the first sign of a fault. A
text from the user's source needs stronger evidence, and is otherwise kept with a doubt. Quoted words are
never evidence, because an image can show any text. All steps take time linear in the text's length.

Only captions and a model's texts are cleaned. A user's instruction or reply loses at most a stray end
marker and its image placeholders.

Each step is a module. It returns None if it has nothing to say about a text.
"""

from __future__ import annotations

from nextscale.jobs.common.media.text_checks.forms import check_form
from nextscale.jobs.common.media.text_checks.loops import cut_loops
from nextscale.jobs.common.media.text_checks.markup import remove_markup
from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose
from nextscale.jobs.common.media.text_checks.scripts import cut_other_script
from nextscale.jobs.common.media.text_checks.talk import remove_talk


def check_text(text: str, by_model: bool = False, purpose: Purpose = "description") -> CheckedText:
    """Return a text without markers, chatter and loops, or the reason to reject it.

    A text that nothing is wrong with is returned unchanged. A rejection has the reason of the step that
    rejects, and a change has the reason of the first step that changes the text.

    Args:
        text: a caption, an instruction or an answer.
        by_model: whether a model is known to have written the text.
        purpose: what the text is for.
    """
    reason = doubt = None
    for step in (remove_markup, check_form, remove_talk, cut_loops, cut_other_script):
        if text and (found := step(text, by_model, purpose)):
            if not found.text:
                return CheckedText(None, found.reason)
            text, reason, doubt = found.text, reason or found.reason, doubt or found.doubt
    return CheckedText(text, reason, doubt)
