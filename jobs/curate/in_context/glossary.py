"""Describe the catalogue columns of the family `in_context`, and advise on its rejections."""

_IN_CONTEXT = {
    "task": "The task of the query and of its examples.",
    "instruction": "The instruction of the query's edit, even if the document leaves it out.",
    "parents": "Sample ids of its edits: the examples, then the query.",
    "origin": "Hash of the origin of the query's result, which determines whether it is held out.",
    "query": "The sample id of the document.",
    "condition": "Which examples the model saw before the query.",
    "error": "Mean absolute pixel error against the ground truth, from 0 to 1.",
}

COLUMNS = {"*": _IN_CONTEXT}


HINTS = {
    "in_context/composed not_chosen": "Set {curation.edit.in_context.share=1}",
    "few_examples": "If instructions do not repeat, set {curation.edit.in_context.match=task}",
    "several_inputs": "Use edits of one image each",
}
