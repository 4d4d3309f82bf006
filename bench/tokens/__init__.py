"""Speed and memory of the tokenizer, extraction and packing."""
