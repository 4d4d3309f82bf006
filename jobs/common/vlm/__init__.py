"""Answer questions about images and texts with a vision-language model (VLM), or from the source's own text.

    vlm = open_vlm(recipe.vlm, spec.cache)
    for reply in vlm.ask(questions):
        ...  # in the order of the questions; `reply.answer` is validated, or `reply.problem` says why not

Start with `question.py`, and then `open.py`. A *question* is a prompt's name with its images and values. A
*request* is a question prepared for sending. An *answer* is a validated pydantic object, and a *reply* holds
either an answer or the reason why there is none.

All backends have the same interface: the source's own text (`source`, no downloads), a model that the worker
loads (`transformers`), an OpenAI-compatible server (`openai`), and vLLM on the cluster (`vllm`).
"""
