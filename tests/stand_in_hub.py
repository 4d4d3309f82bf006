"""A server on loopback that stands in for the models of Hugging Face, with a cache of its own."""

import hashlib
import json
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Hub(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.commits, self.branches, self.parents, self.gated, self.requests = {}, {}, {}, set(), []
        self.unserved, self.before_download = {}, lambda path: None

    def name_unserved_commit(self, repository, refuses=("tree", "resolve")):
        """Act as a mirror that names a commit for `main` but answers 404 to these requests for it."""
        commit = hashlib.sha1(f"unserved {repository}".encode()).hexdigest()
        self.commits[commit] = self.commits[self.branches[repository, "main"]]
        self.unserved[repository] = commit, refuses
        return commit

    def push(self, repository, files, branch="main"):
        """Publish a folder, or bytes by path, and return the commit."""
        if isinstance(files, Path):
            paths = (path for path in files.rglob("*") if path.is_file())
            files = {path.relative_to(files).as_posix(): path.read_bytes() for path in paths}
        commit = hashlib.sha1(f"{repository} {len(self.commits)}".encode()).hexdigest()
        self.parents[commit] = self.branches.get((repository, "main"))
        self.commits[commit], self.branches[repository, branch] = files, commit
        return commit


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        hub, path = self.server, unquote(urlsplit(self.path).path)
        hub.requests.append(path)
        found = re.fullmatch(r"(?:/api/models)?/([^/]+/[^/]+)(?:/(\w+)(?:/(.+))?)?", path)
        repository, verb, rest = found.groups() if found else (None, None, None)
        if (repository, "main") not in hub.branches:
            return self.answer(401, b"", {"X-Error-Code": "RepoNotFound"})
        if verb == "discussions":
            return self.discussions(repository)
        revision, _, file = rest.partition("/") if verb == "resolve" else (rest or "main", "", "")
        commit = hub.branches.get((repository, revision), revision)
        if commit not in hub.commits:
            return self.answer(404, b"", {"X-Error-Code": "RevisionNotFound"})
        unserved, refuses = hub.unserved.get(repository, (None, ()))
        if commit == unserved and verb in refuses:
            return self.answer(404, b"", {})
        files = hub.commits[commit]
        if verb == "commits":
            same = {"authors": [], "date": "2024-01-01T00:00:00.000Z", "title": "", "message": ""}
            return self.json([same | {"id": one} for one in (commit, hub.parents[commit])])
        if verb == "tree":
            return self.json(
                [{"type": "file", "path": k, "size": len(v), "oid": _tag(v)} for k, v in files.items()]
            )
        if verb != "resolve":
            return self.json(
                {"id": repository, "sha": unserved if unserved and revision == "main" else commit}
            )
        return self.file(repository, commit, file)

    do_HEAD = do_GET

    def file(self, repository, commit, file):
        hub, files = self.server, self.server.commits[commit]
        if repository in hub.gated:
            return self.answer(401, b"", {"X-Error-Code": "GatedRepo"})
        if file not in files:
            return self.answer(404, b"", {"X-Error-Code": "EntryNotFound"})
        if self.command == "GET":
            hub.before_download(file)
        return self.answer(200, files[file], {"ETag": f'"{_tag(files[file])}"', "X-Repo-Commit": commit})

    def discussions(self, repository):
        """Every branch `refs/pr/N` is a conversion to safetensors."""
        numbers = [int(one[8:]) for name, one in self.server.branches if name == repository and "/pr/" in one]
        same = {"title": "", "status": "open", "isPullRequest": True, "createdAt": "2024-01-01T00:00:00.000Z"}
        same |= {"author": {"name": "SFconvertbot"}, "repo": {"name": repository, "type": "model"}}
        self.json({"count": len(numbers), "start": 0, "discussions": [same | {"num": n} for n in numbers]})

    def json(self, value):
        self.answer(200, json.dumps(value).encode(), {})

    def answer(self, status, data, headers):
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(data)}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)

    def log_message(self, *_):
        pass


def _tag(data):
    return hashlib.sha1(data).hexdigest()


@contextmanager
def stand_in_hub(patch, cache):
    """The server, with this process and the ones that it starts pointed at it and at nothing else."""
    from huggingface_hub import constants, hf_api

    hub = Hub()
    address = f"http://127.0.0.1:{hub.server_port}"
    template = constants.HUGGINGFACE_CO_URL_TEMPLATE.replace(constants.ENDPOINT, address)
    patch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", template)
    patch.setattr(constants, "ENDPOINT", address)
    patch.setattr(hf_api.api, "endpoint", address)
    patch.setenv("HF_ENDPOINT", address)
    settings = {"HF_HUB_OFFLINE": False, "HF_HUB_DISABLE_IMPLICIT_TOKEN": True, "HF_HUB_CACHE": str(cache)}
    for name, value in settings.items():
        patch.setattr(constants, name, value)
        patch.setenv(name, str(value))
    threading.Thread(target=hub.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield hub
    finally:
        hub.shutdown()
        hub.server_close()
