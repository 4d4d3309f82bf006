"""A proxy on loopback that stands in for PyPI and PyTorch's index, with wheels that hold one file each.

uv has PyTorch's address built in, so it is given this proxy, which answers itself and forwards nothing.
"""

import datetime
import hashlib
import io
import os
import re
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote
from zipfile import ZipFile, ZipInfo

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def wheel(name, version, requires=(), files=None):
    """Its file name and bytes."""
    stem, stream = f"{name.replace('-', '_')}-{version}", io.BytesIO()
    needs = "".join(f"Requires-Dist: {one}\n" for one in requires)
    texts = (files or {}) | {
        f"{stem}.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}",
        f"{stem}.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    record = f"{stem}.dist-info/RECORD"
    with ZipFile(stream, "w") as archive:
        for path, text in (texts | {record: "".join(f"{one},,\n" for one in (*texts, record))}).items():
            archive.writestr(ZipInfo(path), text)
    return f"{stem}-py3-none-any.whl", stream.getvalue()


def with_hashes_of(lock, wheels):
    """A lock in which the hashes of these wheels replace those of the real ones."""
    for file, data in wheels.items():
        name, version = file.split("-")[:2]
        entry = rf"(?m)^({name.replace('_', '-')}=={re.escape(version)} .*\n)(?: .*\n)+"
        lock = re.sub(entry, rf"\1    --hash=sha256:{hashlib.sha256(data).hexdigest()}\n", lock)
    return lock


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_CONNECT(self):
        if status := self.server.refuse(self.path):
            self.send_error(status)
            return
        self.send_response(200)
        self.end_headers()
        with self.server.tls.wrap_socket(self.connection, server_side=True) as inside:
            _Handler(inside, self.client_address, self.server)
        self.close_connection = True

    def do_GET(self):
        if status := self.server.refuse(self.path):
            self.send_error(status)
            return
        *_, index, last = unquote(self.path).rstrip("/").split("/")
        wheels = self.server.indexes.get(index, {})
        files = [file for file in wheels if file.startswith(f"{last.replace('-', '_')}-")]
        body = wheels.get(last) or "".join(f'<a href="../{file}">{file}</a>' for file in files).encode()
        self.send_response(200 if body else 404)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, *_):
        """Log nothing."""


def _certify(file):
    """Write an authority to `file`; return a server's context with a certificate from it."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    day, pem = datetime.timedelta(days=1), serialization.Encoding.PEM

    def signed(subject, extension):
        names = (x509.Name.from_rfc4514_string(f"CN={one}") for one in ("authority", subject))
        made = x509.CertificateBuilder(
            *names, key.public_key(), x509.random_serial_number(), now - day, now + day
        )
        return made.add_extension(extension, critical=False).sign(key, hashes.SHA256()).public_bytes(pem)

    file.write_bytes(signed("authority", x509.BasicConstraints(ca=True, path_length=None)))
    hosts = x509.SubjectAlternativeName([x509.DNSName("pypi.invalid"), x509.DNSName("download.pytorch.org")])
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (own := file.with_suffix(".server")).write_bytes(signed("index", hosts) + secret)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(own)
    return context


@contextmanager
def stand_in_indexes(indexes, folder, refuse):
    """Serve wheels by index (`pypi`, `cpu`, ...) and file name; yield the variables for uv and pip.

    `refuse` gets the host of each tunnel and the path of each request, and returns an error status or None.
    """
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.indexes, server.tls = indexes, _certify(folder / "authority.pem")
        server.refuse = refuse
        server.handle_error = lambda *_: None  # uv hangs up without a word
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield {
                "HTTPS_PROXY": f"http://127.0.0.1:{server.server_port}",
                "SSL_CERT_FILE": str(folder / "authority.pem"),
                "UV_DEFAULT_INDEX": "https://pypi.invalid/pypi",
                "PIP_INDEX_URL": "https://pypi.invalid/pypi",
                "PIP_CERT": str(folder / "authority.pem"),
                "PIP_CONFIG_FILE": os.devnull,
                "UV_CACHE_DIR": str(folder / "cache"),
                "UV_NO_CONFIG": "1",
                "UV_PYTHON_DOWNLOADS": "never",
            }
        finally:
            server.shutdown()
