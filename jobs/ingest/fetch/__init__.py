"""This package downloads the images and videos that a source lists by URL, and imports plug-in sources.

Read `run.py` first, which is the job that downloads one drop. `shard.py` processes one shard, and `client.py`
downloads one URL under the rules of `addresses.py`, `answers.py`, `domains.py`, `hosts.py` and `robots.py`.
`videos.py` downloads videos with yt-dlp, and `files.py` downloads one large file. `import_plugin.py` is the
job that stores the records of a source plug-in.

A *link* is a row of a URL list. Its *outcome* is `kept`, `rejected` for good, or `errored` if a retry may
succeed. The *ledger* is the table of all outcomes. A *round* is one pass over the list, and a later round
retries the errored links (`rounds.py`).
"""
