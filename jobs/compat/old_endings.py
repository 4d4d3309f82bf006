"""How each prompt ended up to release 0.1.1, where models took these examples for the answer.

No model gets them any more. They stay in the names of cached answers, which were paid for, and they show
which of those answers are echoes.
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
    """What followed the text of a prompt; nothing if no release had it."""
    return f"\n\nAnswer with one JSON object: {_EXAMPLES[prompt]}" if prompt in _EXAMPLES else ""
