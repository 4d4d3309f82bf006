"""A damaged table is refused with its name and the way to rebuild it."""

import errno
import io

import pyarrow as pa
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import open_table, read_table, table_bytes

TABLE = pa.table({"source": [f"{number}.jpg" for number in range(1000)]})
DATA = table_bytes(TABLE)

DAMAGED = {
    "empty": b"",
    "truncated": DATA[:-20],
    "page": DATA[:4] + bytes(200) + DATA[204:],
    "footer": DATA[:-200] + bytes(192) + DATA[-8:],
}


def read_batches(uri):
    with open_table(uri) as file:
        return pa.Table.from_batches(file.iter_batches(100))


@pytest.mark.parametrize("read", [read_table, read_batches])
@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_table_is_named_with_the_fix(tmp_path, damage, read):
    (file := tmp_path / "rows.parquet").write_bytes(DATA)
    assert read(str(file)) == TABLE
    file.write_bytes(DAMAGED[damage])
    with pytest.raises(UserError, match=r"rows\.parquet.*damaged.*remove its output") as raised:
        read(str(file))
    assert isinstance(raised.value, pa.ArrowException)


def test_a_readers_own_error_is_not_called_damage(tmp_path):
    (path := tmp_path / "rows.parquet").write_bytes(DATA)
    with pytest.raises(pa.ArrowInvalid) as raised, open_table(str(path)) as file:
        _ = [batch["source"].cast(pa.int64()) for batch in file.iter_batches()]
    assert not isinstance(raised.value, UserError)


@pytest.mark.parametrize("failure", [OSError(errno.EIO, "I/O error"), TimeoutError("timed out")])
def test_a_failing_disk_or_store_is_not_called_damage(monkeypatch, failure):
    class FailingStream(io.BytesIO):
        def read(self, *_):
            raise failure

    monkeypatch.setattr(storage, "open_input", lambda _: FailingStream(DATA))
    with pytest.raises(OSError, match=r"I/O error|timed out"):
        read_table("rows.parquet")
