"""A small S3 on loopback that limits each request's rate: bucket.py FOLDER MEGABYTES_A_SECOND.

It prints its port, keeps the objects of `s3://bucket` in FOLDER/objects, and ends with its input.
FOLDER/requests gets a line for each request: method, path, range and the number of requests on
that object at once. A request gets 503 while its line matches the pattern in FOLDER/fail.
"""

import os
import re
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

FOLDER, RATE = Path(sys.argv[1]), float(sys.argv[2]) * 2**20
OBJECTS, PARTS = FOLDER / "objects", FOLDER / "parts"
CHUNK = 512 * 1024
running: list[str] = []


def paced(length: int) -> Iterator[int]:
    """Sizes of chunks, each when the rate allows it."""
    began = time.monotonic()
    for done in range(0, length, CHUNK):
        size = min(CHUNK, length - done)
        time.sleep(max(0, began + (done + size) / RATE - time.monotonic()))
        yield size


def listing(prefix: str, is_flat: bool) -> str:
    files, folders = [], []
    for path in sorted((OBJECTS / prefix).glob("*" if is_flat else "**/*")):
        key = path.relative_to(OBJECTS)
        with suppress(FileNotFoundError):
            if not path.is_dir():
                stat = path.stat()
                at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(stat.st_mtime))
                facts = f"<Size>{stat.st_size}</Size><LastModified>{at}</LastModified>"
                files.append(f"<Contents><Key>{key}</Key>{facts}</Contents>")
            elif is_flat and any(path.iterdir()):
                folders.append(f"<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>")
    return f"<ListBucketResult>{''.join(files + folders)}</ListBucketResult>"


def store(path: Path, content: Iterator[bytes]) -> None:
    new = PARTS / uuid.uuid4().hex
    with new.open("wb") as file:
        file.writelines(content)
    path.parent.mkdir(parents=True, exist_ok=True)
    new.rename(path)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def answer(self, status: int, text: str = "", headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        usual = {"Content-Length": str(len(text)), "ETag": '"1"'}
        for name, value in (usual | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text.encode())

    def serve(self) -> None:
        url = urlsplit(self.path)
        key = unquote(url.path)[len("/bucket/") :]
        running.append(key)
        try:
            line = f"{self.command} {self.path} {self.headers['Range']} {running.count(key)}"
            with (FOLDER / "requests").open("a") as log:
                log.write(line + "\n")
            body = [self.rfile.read(n) for n in paced(int(self.headers["Content-Length"] or 0))]
            if (pattern := (FOLDER / "fail").read_text()) and re.search(pattern, line):
                self.answer(503, "<Error><Code>SlowDown</Code></Error>")
            else:
                self.route(OBJECTS / key, dict(parse_qsl(url.query, True)), iter(body))
        except FileNotFoundError:
            self.answer(404)
        finally:
            running.remove(key)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def route(self, path: Path, query: dict[str, str], body: Iterator[bytes]) -> None:
        if not path.resolve().is_relative_to(OBJECTS.resolve()):
            self.answer(403)
        elif "list-type" in query:
            self.answer(200, listing(query.get("prefix", ""), "delimiter" in query))
        elif "uploads" in query:
            self.answer(200, f"<R><UploadId>{uuid.uuid4().hex}</UploadId></R>")
        elif "uploadId" in query:
            parts = PARTS / uuid.UUID(query["uploadId"]).hex
            if self.command == "PUT":
                store(parts / f"{int(query['partNumber']):05}", body)
            elif self.command == "POST":
                store(path, (part.read_bytes() for part in sorted(parts.iterdir())))
            self.answer(200, '<R><ETag>"1"</ETag></R>')
        elif self.command == "PUT" and self.headers["If-None-Match"] and path.exists():
            self.answer(412)
        elif self.command == "PUT":
            store(path, body)
            self.answer(200)
        elif self.command == "DELETE":
            path.unlink(missing_ok=True)
            self.answer(204)
        else:
            self.send_object(path)

    def send_object(self, path: Path) -> None:
        with path.open("rb") as file:
            stat, wanted = os.fstat(file.fileno()), self.headers["Range"]
            first, last = (wanted or "0-").removeprefix("bytes=").split("-")
            at, end = int(first), min(int(last or stat.st_size) + 1, stat.st_size)
            headers = {
                "Content-Length": str(end - at),
                "Content-Range": f"bytes {at}-{end - 1}/{stat.st_size}",
                "Last-Modified": formatdate(stat.st_mtime, usegmt=True),
            }
            self.answer(206 if wanted else 200, "", headers)
            for size in paced(end - at if self.command == "GET" else 0):
                at += self.connection.sendfile(file, at, size)


PARTS.mkdir(parents=True)
(FOLDER / "fail").touch()
ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(server.server_port, flush=True)
sys.stdin.read()
