"""Layouts of images and videos in a folder: caption files, lists, kohya's folders, zip files."""
