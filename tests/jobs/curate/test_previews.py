"""Previews show a sample of each outcome, whatever a stage has kept."""

import pyarrow as pa
import pytest

from nextscale.jobs.curate.show import by_reason

SCHEMA = pa.schema([(name, pa.string()) for name in ("source", "status", "reason")])


@pytest.mark.parametrize(("kept", "rejected"), [(0, 0), (0, 3), (3, 0), (1, 5)])
def test_each_outcome_that_occurs_gets_a_sample_of_its_own_rows(kept, rejected):
    outcomes = [("rejected", "small")] * rejected + [("kept", None)] * kept
    rows = [
        {"source": f"{number}.jpg", "status": status, "reason": reason}
        for number, (status, reason) in enumerate(outcomes)
    ]
    samples = by_reason(pa.Table.from_pylist(rows, SCHEMA), 2)
    expected = {"kept": ["kept"] * min(kept, 2), "rejected-small": ["rejected"] * min(rejected, 2)}
    assert {name: [row["status"] for row in some] for name, some in samples.items()} == {
        name: statuses for name, statuses in expected.items() if statuses
    }
