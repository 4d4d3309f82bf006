"""Speed and accuracy of curation."""
