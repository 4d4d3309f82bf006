"""Questions about pictures and texts, answered by a vision-language model or by the source itself.

    vlm = open_vlm(recipe.vlm, spec.cache)
    for reply in vlm.ask(questions):
        ...  # in the order of the questions; `reply.answer` is validated, or `reply.problem` says why not

A stage need not know what answers: the source's own text (`source`, no downloads), a model that the worker
loads (`transformers`), a server that speaks OpenAI's protocol (`openai`), or vLLM on the cluster (`vllm`).
"""
