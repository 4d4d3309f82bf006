from functools import partial

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject_with_copies
from nextscale.jobs.curate.comic.behaviour import BEHAVIOUR
from nextscale.jobs.curate.comic.rules import RULES
from nextscale.jobs.curate.comic.settings import WriteComics
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.writing import write


def run(spec: JobSpec[WriteComics], report):
    folder, settings = only_input(spec, "comic/measured"), spec.settings
    rows = with_scores(kept_rows(read_catalogue(folder)), spec)
    own = reject_with_copies(rows, *judge(rows, RULES, settings.filters, settings.scores))
    documents = partial(BEHAVIOUR.build_documents, source=settings.source)
    _, entry, tars = write(spec, report, own, folder, documents, "comics", redact=settings.redact)
    return commit_documents(spec, [entry, *tars], count_rows(own), {})
