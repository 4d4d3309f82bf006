"""This package recognises how the images or videos in a folder are organised, and finds their captions.

Read `folder_listing.py` first, which combines the other modules. A *group* is a set of files whose paths
differ only in the extension (`groups.py`). A caption can come from a caption file (`caption_files.py`), from
a *sidecar*, which is the `.json` beside an image (`sidecars.py`), or from a folder name in the style of
kohya's training scripts (`kohya.py`). It can also come from a *list*, which is a table or JSON file that
refers to images by path (`lists.py`, `list_rows.py`, `paths.py`, `parallel_lists.py`). Zip files are read in
place, like folders (`zip_folders.py`, `zips.py`).
"""
