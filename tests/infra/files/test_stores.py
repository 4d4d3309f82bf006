"""Each kind of object store, through its real client."""

import sys
from unittest.mock import Mock

import pytest
from tests.stand_in_stores import ROOTS, stand_in_stores

from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.object_stores import connect

FILES = {"set/a b+é.txt": b"a cat", "set/deep/b.bin": bytes(range(256)) * 8, "set/empty.txt": b""}


@pytest.fixture
def stores(monkeypatch):
    with stand_in_stores(monkeypatch) as server:
        server.objects = FILES | {"set/.hidden": b"x", "settings.txt": b"beside it"}
        yield server


@pytest.mark.parametrize("root", ROOTS.values())
def test_files_are_listed_and_read_and_a_change_is_noticed(stores, root):
    files, left_out = storage.list_everything(f"{root}/set")
    assert {one.uri: one.bytes for one in files} == {f"{root}/{k}": len(v) for k, v in FILES.items()}
    assert list(left_out) == [f"{root}/set/.hidden"]
    assert [storage.read_bytes(one.uri) for one in files] == list(FILES.values())
    assert storage.read_range(files[1].uri, 250, 10) == FILES["set/deep/b.bin"][250:260]
    assert storage.read_range(files[1].uri, 0, 0) == b""
    with storage.open_input(files[1].uri) as stream:
        stream.seek(-3, 2)
        assert stream.read() == b"\xfd\xfe\xff"
    assert (storage.exists(files[0].uri), storage.exists(f"{root}/set/none.txt")) == (True, False)
    assert all(one.version for one in files)
    if not root.startswith("hf"):  # whose commits do not change
        stores.objects["set/a b+é.txt"] = b"a dog"
        again = storage.list_files(f"{root}/set")
        assert [one == other for one, other in zip(files, again, strict=True)] == [False, True, True]


@pytest.mark.parametrize("store", ["s3", "gs", "az"])
def test_folder_markers_are_no_files(stores, store):
    stores.objects |= dict.fromkeys(["set/", "set/deep/", "set/deep", "set/deep_$folder$", "set/none/"], b"")
    for folder, count in (("set", 3), ("set/deep", 1)):
        assert len(storage.list_files(f"{ROOTS[store]}/{folder}")) == count


def test_a_key_that_is_no_path_is_left_out_with_a_reason(stores):
    stores.objects |= {"set/../up.jpg": b"x", "set//a.jpg": b"x"}
    files, left_out = storage.list_everything("s3://s3/set")
    assert (len(files), list(left_out.values()).count("a key that is not a valid path")) == (3, 2)


@pytest.mark.parametrize("revision", ["", "@v1"])
def test_a_branch_or_tag_is_read_at_its_commit(stores, revision):
    assert storage.read_bytes(storage.list_files(f"hf://datasets/we/hub{revision}")[0].uri) == b"a cat"


@pytest.mark.parametrize(
    ("uri", "message"),
    [
        ("hf://datasets/we/other", "no such dataset or revision"),
        (f"hf://datasets/we/hub@{'0' * 40}", "no such dataset or revision"),
        ("hf://we/hub", "Write hf://datasets/owner/name@commit"),
        ("ftp://a/b", "'ftp' is not supported"),
    ],
)
def test_a_wrong_address_is_one_line(stores, uri, message):
    with pytest.raises(UserError, match=message):
        storage.list_files(uri)


@pytest.mark.parametrize("root", ROOTS.values())
def test_a_refusal_is_no_missing_file(stores, root):
    stores.fault = "denied"
    for act in (storage.list_files, storage.exists, storage.read_bytes):
        with pytest.raises(UserError, match="access denied"):
            act(f"{root}/set/empty.txt")


def test_a_missing_package_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "adlfs", None)
    with pytest.raises(UserError, match=r"pip install '\.\[azure\]'"):
        storage.list_files("az://a/b")


@pytest.mark.parametrize(("variable", "is_anonymous"), [("", False), ("False", False), ("true", True)])
def test_azure_is_anonymous_only_on_request_whatever_adlfs_defaults_to(monkeypatch, variable, is_anonymous):
    """No real client: Azure's credentials would ask the cloud's metadata service."""
    monkeypatch.setitem(sys.modules, "adlfs", adlfs := Mock())
    monkeypatch.setenv("AZURE_STORAGE_ANON", variable)
    connect("az://a/b", 1)
    adlfs.AzureBlobFileSystem.assert_called_once_with(anon=is_anonymous)


def test_a_home_is_on_a_disk_or_on_s3():
    with pytest.raises(UserError, match="'gs' is not supported for a home"):
        resolve_home("gs://bucket/home")


@pytest.mark.integration
def test_a_store_that_rejects_newer_checksums_works_unless_they_are_asked_for(stores, monkeypatch):
    storage.publish_bytes("s3://s3/new/a", b"one")
    assert stores.objects["new/a"] == b"one"
    storage.remove("s3://s3/new")
    assert "new/a" not in stores.objects
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_supported")
    with pytest.raises(UserError, match="Set AWS_REQUEST_CHECKSUM_CALCULATION and"):
        storage.publish_bytes("s3://s3/new/a", b"one")


def test_expired_credentials_are_suggested_although_s3_gives_no_reason_for_a_head_request(stores):
    stores.fault = "expired"
    with pytest.raises(UserError, match=r"Bad Request.*whether the credentials have expired"):
        storage.file_info(f"{ROOTS['s3']}/settings.txt")
