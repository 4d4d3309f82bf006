"""One server on loopback that stands in for S3, Google Cloud Storage, Azure and the Hugging Face hub.

All serve the same objects. It can fail a chosen request in the ways in which stores and proxies do.
"""

import hashlib
import json
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

COMMIT = "c0ffee" * 6 + "0123"
TOKEN = "b3Blbg=="

FAULTS = {
    "expired": (400, "ExpiredToken"),
    "denied": (403, "AccessDenied"),
    "archived": (403, "InvalidObjectState"),
    "slow_down": (503, "SlowDown"),
    "internal": (500, "InternalError"),
    "hang_up": None,
    "cut": None,
    "short": None,
    "whole": None,
}
"""`cut`: the connection ends within the answer. `short` and `whole`: a valid answer, but not of the range."""


class Stores(ThreadingHTTPServer):
    """Serves `objects`. Requests from number `failing` on, counted in `requests`, meet `fault`.

    The request with the number `limited` is told to come back in 17 seconds. `paths` logs all requests.
    """

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"http://127.0.0.1:{self.server_port}"
        self.objects, self.requests, self.fault, self.failing = {}, 0, None, 0
        self.paths, self.limited = [], None

    def handle_error(self, request, client_address):
        """Clients hang up after errors."""


def _tag(data):
    return hashlib.sha1(data).hexdigest()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        server, url = self.server, urlsplit(self.path)
        self.fault = server.fault if server.requests >= server.failing else None
        server.requests += 1
        server.paths.append(url.path)
        if server.limited == server.requests - 1:
            return self.answer(429, headers={"RateLimit": '"api";r=0;t=17'})
        self.query = {name: values[0] for name, values in parse_qs(url.query).items()}
        if FAULTS.get(self.fault):
            return self.refuse(*FAULTS[self.fault])
        if self.fault == "hang_up":
            self.close_connection = True
            return None
        routes = {
            r"/s3/?": self.list_s3,
            r"/storage/v1/b/gs/o": self.list_gs,
            r"/storage/v1/b/gs/o/(.+)": self.describe_gs,
            r"/account/az": self.list_azure,
            r"/api/datasets/we/hub/revision/(.+)": self.revision,
            r"/api/datasets/we/hub()": self.revision,
            rf"/api/datasets/we/hub/tree/{COMMIT}/?(.*)": self.list_hub,
            rf"/datasets/we/hub/resolve/{COMMIT}/(.+)": self.read,
            r"/(?:s3|download/storage/v1/b/gs/o|account/az)/(.+)": self.read,
        }
        for pattern, route in routes.items():
            if found := re.fullmatch(pattern, unquote(url.path)):
                return route(*found.groups())
        return self.refuse(404, "RepoNotFound")

    do_HEAD = do_GET

    def do_PUT(self):
        """As stores do that know none of the newer checksums."""
        data = self.rfile.read(int(self.headers["Content-Length"]))
        if any("checksum" in name.lower() for name in self.headers):
            return self.refuse(400, "InvalidArgument", "Unsupported header 'x-amz-checksum-crc32'")
        self.server.objects[unquote(self.path).removeprefix("/s3/")] = data
        return self.answer(200)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.refuse(400, "InvalidRequest", "Missing required header for this request: Content-MD5")

    def do_DELETE(self):
        del self.server.objects[unquote(self.path).removeprefix("/s3/")]
        self.answer(204)

    def below(self, prefix, delimiter):
        """The objects with a prefix, and with a delimiter the folders that stand for deeper ones."""
        found = {key: data for key, data in sorted(self.server.objects.items()) if key.startswith(prefix)}
        deeper = {key for key in found if delimiter and "/" in key.removeprefix(prefix)}
        folders = sorted({key[: key.index("/", len(prefix)) + 1] for key in deeper})
        return {key: data for key, data in found.items() if key not in deeper}, folders

    def list_s3(self):
        files, folders = self.below(self.query.get("prefix", ""), self.query.get("delimiter"))
        rows = [
            f"<Contents><Key>{escape(key)}</Key><Size>{len(data)}</Size><ETag>{_tag(data)}</ETag></Contents>"
            for key, data in files.items()
        ] + [f"<CommonPrefixes><Prefix>{escape(one)}</Prefix></CommonPrefixes>" for one in folders]
        self.answer(
            200, f"<ListBucketResult><KeyCount>{len(rows)}</KeyCount>{''.join(rows)}</ListBucketResult>"
        )

    def list_gs(self):
        files, folders = self.below(self.query.get("prefix", ""), self.query.get("delimiter"))
        items = [self.about_gs(key) for key in files]
        self.answer(200, json.dumps({"kind": "storage#objects", "items": items, "prefixes": folders}))

    def about_gs(self, key):
        data = self.server.objects[key]
        return {
            "kind": "storage#object",
            "bucket": "gs",
            "name": key,
            "size": len(data),
            "md5Hash": _tag(data),
        }

    def describe_gs(self, key):
        if key not in self.server.objects:
            return self.refuse(404, "NoSuchKey")
        return self.answer(200, json.dumps(self.about_gs(key)))

    def list_azure(self):
        files, folders = self.below(self.query.get("prefix", ""), self.query.get("delimiter"))
        rows = [
            f"<Blob><Name>{escape(key)}</Name><Properties><Etag>{_tag(data)}</Etag><BlobType>BlockBlob</BlobType>"
            f"<Content-Length>{len(data)}</Content-Length></Properties><Metadata/></Blob>"
            for key, data in files.items()
        ] + [f"<BlobPrefix><Name>{escape(one)}</Name></BlobPrefix>" for one in folders]
        text = f'<EnumerationResults ContainerName="az"><Blobs>{"".join(rows)}</Blobs></EnumerationResults>'
        self.answer(200, text, {"Content-Type": "application/xml"})

    def revision(self, name):
        if name not in ("", "main", "v1", COMMIT):
            return self.refuse(404, "RevisionNotFound")
        return self.answer(200, json.dumps({"id": "we/hub", "sha": COMMIT}))

    def list_hub(self, folder):
        is_flat = self.query.get("recursive", "").lower() != "true"
        files, folders = self.below(f"{folder}/" if folder else "", is_flat)
        rows = [{"type": "directory", "path": one.rstrip("/"), "oid": "0"} for one in folders]
        rows += [{"type": "file", "path": k, "size": len(v), "oid": _tag(v)} for k, v in files.items()]
        return self.answer(200, json.dumps(rows)) if rows else self.refuse(404, "EntryNotFound")

    def read(self, key):
        if key not in self.server.objects:
            return self.refuse(404, "NoSuchKey")
        data = self.server.objects[key]
        headers = {"ETag": f'"{_tag(data)}"', "x-ms-blob-type": "BlockBlob"}
        asked = re.match(
            r"bytes=(\d+)-(\d*)", self.headers.get("Range") or self.headers.get("x-ms-range", "")
        )
        if not asked or self.fault == "whole":
            return self.answer(200, data, headers)
        start = int(asked[1])
        part = data[start : int(asked[2] or len(data)) + 1]
        part = part[: len(part) // 2] if self.fault == "short" else part
        headers["Content-Range"] = f"bytes {start}-{start + len(part) - 1}/{len(data)}"
        return self.answer(206, part, headers)

    def refuse(self, status, code, message=""):
        text = f"<Error><Code>{code}</Code><Message>{message or code}</Message></Error>"
        self.answer(status, text, {"X-Error-Code": code})

    def answer(self, status, body=b"", headers=None):
        body = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.close_connection = getattr(self, "fault", None) == "cut"
        if self.command != "HEAD":
            self.wfile.write(body[: len(body) // 2] if self.close_connection else body)

    def log_message(self, *_):
        """Log nothing."""


ROOTS = {"s3": "s3://s3", "gs": "gs://gs", "az": "az://az", "hf": f"hf://datasets/we/hub@{COMMIT}"}


@contextmanager
def stand_in_stores(patch):
    """The server, with every client pointed at it and at nothing else."""
    from huggingface_hub import constants

    from nextscale.infra.files import hub_datasets

    server = Stores()
    azure = f"AccountName=account;AccountKey={TOKEN};BlobEndpoint={server.address}/account"
    for name, value in {
        "AWS_ENDPOINT_URL": server.address,
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
        "STORAGE_EMULATOR_HOST": server.address,
        "AZURE_STORAGE_CONNECTION_STRING": azure,
    }.items():
        patch.setenv(name, value)
    downloads = constants.HUGGINGFACE_CO_URL_TEMPLATE.replace(constants.ENDPOINT, server.address)
    patch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", downloads)
    patch.setattr(constants, "ENDPOINT", server.address)
    patch.setattr(constants, "HF_HUB_OFFLINE", False)
    patch.setattr(constants, "HF_HUB_DISABLE_IMPLICIT_TOKEN", True)
    patch.setattr(hub_datasets, "_COMMITS", {})
    _forget_clients()
    threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield server
    finally:
        server.shutdown()
        server.server_close()
        _forget_clients()


def _forget_clients():
    """fsspec keeps them by their arguments, but they have read the environment."""
    from fsspec.asyn import AsyncFileSystem

    for kind in AsyncFileSystem.__subclasses__():
        kind.clear_instance_cache()
