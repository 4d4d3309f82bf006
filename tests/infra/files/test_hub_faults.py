"""The clients for the Hub's datasets and models outlast a passing fault at any of their requests."""

import time
from itertools import count

import huggingface_hub
import pytest
from huggingface_hub import constants
from safetensors.numpy import save
from tests.stand_in_stores import stand_in_stores

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.model.hub import UnavailableError, UnreachableError, local_folder

FAULTS = [408, 429, 500, 502, 503, 504, "timeout", "hang up", "cut"]
FILES = {"config.json": b"{}", "model.safetensors": save({})}


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    """The pauses between attempts, which are recorded instead of being waited."""
    monkeypatch.setattr(time, "sleep", (found := []).append)
    return found


@pytest.fixture
def stores(monkeypatch):
    with stand_in_stores(monkeypatch) as server:
        server.objects = {"a.txt": b"a cat" * 100}
        yield server


def inject(monkeypatch, server, fault, fails=lambda number, path: True):
    """Make a server fail the requests that `fails` chooses by number and path. Return their paths."""
    healthy, counter, failed = server.RequestHandlerClass, count(), []

    class Handler(healthy):
        def answer(self, status, body=b"", headers=None):
            if not fails(next(counter), self.path):
                return super().answer(status, body, headers or {})
            failed.append(self.path)
            if isinstance(fault, int):
                super().answer(fault, b"", {})
            elif fault == "timeout" and self.command == "GET":  # The timeout of HEAD is fixed at import.
                self.rfile.read(1)  # This returns when the client gives up.
            elif fault == "cut":
                self.send_response(status)
                for name, value in ((headers or {}) | {"Content-Length": len(body)}).items():
                    self.send_header(name, value)
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write((body.encode() if isinstance(body, str) else body)[: len(body) // 2])
            self.close_connection = not isinstance(fault, int)
            return None

    monkeypatch.setattr(server, "RequestHandlerClass", Handler)
    if fault == "timeout":  # A healthy request that is too slow is repeated like the hanging one.
        monkeypatch.setattr(constants, "HF_HUB_ETAG_TIMEOUT", 0.5)
        monkeypatch.setattr(constants, "HF_HUB_DOWNLOAD_TIMEOUT", 0.5)
    return failed


def read_dataset():
    return [storage.read_bytes(one.uri) for one in storage.list_files("hf://datasets/we/hub")]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_dataset_is_read_although_every_request_fails_once(stores, monkeypatch, fault):
    failed = inject(monkeypatch, stores, fault, lambda _, path: path not in failed)
    assert read_dataset() == [b"a cat" * 100]
    assert all(any(f"/{verb}/" in path for path in failed) for verb in ("revision", "tree", "resolve"))


@pytest.mark.parametrize(
    ("fault", "message", "attempts"),
    [(503, "Run the command again", 6), ("cut", "does not answer", 6), (403, "access denied", 1)],
)
def test_a_lasting_fault_of_a_dataset_is_one_line(stores, monkeypatch, fault, message, attempts):
    failed = inject(monkeypatch, stores, fault)
    with pytest.raises(UserError, match=message):
        read_dataset()
    assert sum("/revision/" in path for path in failed) == attempts


@pytest.mark.parametrize("fault", FAULTS)
def test_a_model_is_downloaded_whichever_request_fails(hub, monkeypatch, fault):
    hub.push("we/healthy", FILES)
    local_folder("we/healthy")
    requests = sum("we/healthy" in path for path in hub.requests)
    assert requests > 4
    for number in range(requests):
        hub.push(name := f"we/model{number}", FILES)
        huggingface_hub.close_session()  # An open connection would keep its healthy handler.
        with monkeypatch.context() as patch:
            failed = inject(patch, hub, fault, lambda one, _, failing=number: one == failing)
            assert {one.name: one.read_bytes() for one in local_folder(name).iterdir()} == FILES
        assert failed


def test_a_lasting_fault_of_a_model_ends_after_growing_pauses(hub, monkeypatch, pauses):
    hub.push("we/model", FILES)
    inject(monkeypatch, hub, 503)
    with pytest.raises(UnreachableError):
        local_folder("we/model")
    assert pauses == [1, 2, 4, 8, 8]


def test_neither_a_missing_model_nor_a_cached_one_is_waited_for(hub, monkeypatch, pauses):
    with pytest.raises(UnavailableError, match="neither a path nor a model"):
        local_folder("we/model")
    hub.push("we/model", FILES)
    folder = local_folder("we/model")
    huggingface_hub.close_session()
    failed = inject(monkeypatch, hub, 429)
    assert local_folder("we/model") == folder
    assert (len(failed), pauses) == (1, [])
