"""A stage's stored catalogue is read whole, or refused with the way to rebuild it."""

import pyarrow as pa
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.curate.catalogue import CATALOGUE, read_catalogue


def test_a_truncated_catalogue_is_named_with_the_fix(tmp_path):
    table = pa.table({"source": ["a.jpg"], "status": ["kept"]})
    Output(str(tmp_path)).publish_table(CATALOGUE, table)
    assert read_catalogue(str(tmp_path)) == table
    file = tmp_path / CATALOGUE
    file.write_bytes(file.read_bytes()[:-20])
    with pytest.raises(UserError, match=rf"{tmp_path.name}.*damaged.*remove its output"):
        read_catalogue(str(tmp_path))
