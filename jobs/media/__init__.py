"""Decode and convert images, videos and text, whatever the job."""
