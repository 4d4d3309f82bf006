"""A catalogue that only names its records gains the scores and the rejections of the stages before it."""

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.pipelines.pages.data.joined_catalogue import join_catalogues


def test_each_record_appears_once_with_its_final_status_and_its_scores(tmp_path):
    def write(name, statuses, **columns):
        rows = {
            "source": list(statuses),
            "sample_id": list(map(len, statuses)),
            "status": list(statuses.values()),
        }
        pq.write_table(pa.table(rows | columns), tmp_path / name)
        return str(tmp_path / name)

    statuses = {"a": "kept", "b": "rejected", "c": "rejected"}
    scores = {'odd"name': [0.5, 0.25, 0.75], "size": [1, 2, 3], "stage": ["audited", "judged", "judged"]}
    earlier = [
        ("edit/audited", write("audited", statuses, unit=["u"] * 3, **scores)),
        ("edit/synthetic", write("synthetic", {"d": "kept", "e": "rejected", "new": "kept"}, size=[[1]] * 3)),
    ]
    final = write("final", {"a": "kept", "b": "kept", "d": "rejected", "old": "kept"})
    join_catalogues(("edit/mixed", final), earlier, tmp_path / "out")
    assert pq.read_table(tmp_path / "out").drop_columns("sample_id").to_pydict() == {
        "source": ["a", "b", "c", "d", "e", "old"],
        "status": ["kept", "kept", "rejected", "rejected", "rejected", "kept"],
        "stage": ["mixed", "mixed", "judged", "mixed", "synthetic", "mixed"],
        'odd"name': [0.5, 0.25, 0.75, None, None, None],
        "size": [1, 2, 3, None, None, None],
    }
