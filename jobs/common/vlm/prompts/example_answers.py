"""Define an example answer for each prompt, which is part of the prompt's cache key but is never sent.

Models tend to copy such an example. A cached answer that is such a copy is therefore not used. The texts must
not change, or every cached answer would be lost: a key is a hash, and cannot be computed again from the
cache.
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


def format_example(prompt: str) -> str:
    """Return the text that follows the named prompt in its cache key, or "" if there is none."""
    return f"\n\nAnswer with one JSON object: {_EXAMPLES[prompt]}" if prompt in _EXAMPLES else ""
