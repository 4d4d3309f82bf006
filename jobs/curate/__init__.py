"""Data curation: the jobs that turn raw records into filtered, deduplicated training documents.

A *record* is a raw sample of a source, and a *document* is a training sample made of texts and images. A
*family* is a task type with its own folder, such as `t2i` or `edit`; `infra/families.py` lists them. The
other folders and files contain the code that the families share. That code learns about a family from the
`spec.py`, `behaviour.py` and `glossary.py` in the family's folder.

Read `stages.py` first. It implements the three kinds of stage: measure the records, decide which to keep, and
write the documents. A stage processes one *drop* (a data partition of several shards), split into *units*
(tasks that are retried alone). It publishes a *catalogue*, a Parquet table with each record's status (`kept`,
`rejected` or `errored`), reason and *measures* (per-sample statistics). The catalogue's column `source` is
the record's unique name, such as the path of its file.
"""
