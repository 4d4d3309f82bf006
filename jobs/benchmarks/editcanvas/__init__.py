"""EditCanvas (paper, appendix B) from your own images: tasks, samples, and the job that makes them."""
