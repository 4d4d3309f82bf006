"""Define short prompts for small models, which can follow one plain sentence but echo anything longer."""

SHORT_PROMPTS = {
    "caption": "Describe this image in one sentence.",
    "canvas_contents": "Is there any text in this image? Is there a person in this image?",
    "canvas_instruction": "Suggest a way to {goal}. Be specific, in one sentence.",
    "rewrite_caption": "Describe this image in one sentence.",
    "edit_judge": "The first image was edited with the instruction: {instruction}\n"
    "Does the second image follow it? Give a reason, then a score from 0 to 10.",
    "edit_task": "Which kind of image edit does this instruction ask for? {instruction}",
    "knowledge_question": "Ask one question about the main subject of this image, and answer it.",
    "ocr_question": "Ask one question about the text in this image, and answer it.",
    "picture_score": "How well does this image show: {prompt}\nGive a reason, then a score from 0 to 10.",
    "sight_test": "Which colour fills this image? Answer in one short sentence.",
    "subject_match": "Do both images show the very same person, animal or object? If so, name it.",
    "thinking": "Write an instruction that asks for this image without naming its subject. "
    "Then explain what it means.",
    "transition": "What changes from the first image to the second? Answer in one sentence.",
}
