"""A damaged table is refused with its name and the way to rebuild it."""

import errno
import io

import pyarrow as pa
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table, table_bytes

TABLE = pa.table({"source": [f"{number}.jpg" for number in range(1000)]})
DATA = table_bytes(TABLE)

DAMAGED = {
    "empty": b"",
    "truncated": DATA[:-20],
    "page": DATA[:4] + bytes(200) + DATA[204:],
    "footer": DATA[:-200] + bytes(192) + DATA[-8:],
}


@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_table_is_named_with_the_fix(tmp_path, damage):
    (file := tmp_path / "rows.parquet").write_bytes(DATA)
    assert read_table(str(file)) == TABLE
    file.write_bytes(DAMAGED[damage])
    with pytest.raises(UserError, match=r"rows\.parquet.*damaged.*remove its output") as raised:
        read_table(str(file))
    assert isinstance(raised.value, pa.ArrowException)


@pytest.mark.parametrize("failure", [OSError(errno.EIO, "I/O error"), TimeoutError("timed out")])
def test_a_failing_disk_or_store_is_not_called_damage(monkeypatch, failure):
    class FailingStream(io.BytesIO):
        def read(self, *_):
            raise failure

    monkeypatch.setattr(storage, "open_input", lambda _: FailingStream(DATA))
    with pytest.raises(OSError, match=r"I/O error|timed out"):
        read_table("rows.parquet")
