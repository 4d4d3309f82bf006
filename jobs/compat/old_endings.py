"""Keep the JSON examples that ended each VLM prompt up to release 0.1.1.

Models tended to copy these examples as their answer, so they are no longer sent. They remain part of the
cache keys, so that answers that were paid for stay usable. They are also used to detect cached answers that
merely echo the example.
"""

_EXAMPLES = {
    "caption": '{"caption": "the description"}',
    "edit_judge": '{"reason": "one sentence", "score": 0 to 10, "follows": true or false}',
    "edit_task": '{"task": "one of the words above"}',
    "knowledge_question": '{"question": "the question", "answer": "the answer"}',
    "ocr_question": '{"question": "the question", "answer": "the answer"}',
    "picture_score": '{"reason": "one sentence", "score": 0 to 10}',
    "rewrite_caption": '{"caption": "the new caption"}',
    "subject_match": '{"shared": true or false, "kind": "one of the words above", "subject": "a few words"}',
    "thinking": '{"instruction": "the instruction", "reasoning": "the reasoning"}',
    "transition": '{"text": "what happens"}',
}


def released_ending(prompt: str) -> str:
    """Return the JSON example that release 0.1.1 appended to the named prompt, or "" if it had none."""
    return f"\n\nAnswer with one JSON object: {_EXAMPLES[prompt]}" if prompt in _EXAMPLES else ""
