"""Sends signed requests as raw JSON, so that invalid requests reach the server too."""

import http.client
import json
import os
import time
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

import botocore.auth
import botocore.awsrequest
import botocore.credentials

Json = dict[str, Any]

REGION = "us-east-1"
TIMEOUT_SECONDS = 30
# Servers close idle connections, and a repeated write could apply twice.
IDLE_SECONDS_MAX = 2
CRASH = "crash"


@dataclass
class Answer:
    """A response. Two answers are equal even if their messages differ."""

    # The error's type, CRASH for a response that is not a DynamoDB error, or "" for success.
    error: str
    body: Json
    message: str = field(default="", compare=False)
    # After a write: the items under its keys, None for each missing one.
    items: list[Json | None] = field(default_factory=list)


class Server:
    def __init__(self, name: str, url: str) -> None:
        self.name = name
        self.url = url.rstrip("/") + "/"
        self.connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_SECONDS)
        self.used_at = time.monotonic()
        credentials = botocore.credentials.Credentials(
            os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
        )
        self.signer = botocore.auth.SigV4Auth(credentials, "dynamodb", REGION)

    def send(self, operation: str, body: Json) -> Answer:
        data = json.dumps(body).encode()
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": f"DynamoDB_20120810.{operation}",
        }
        request = botocore.awsrequest.AWSRequest("POST", self.url, headers, data)
        self.signer.add_auth(request)
        status, text = self.post(data, dict(request.headers))
        try:
            # Operations without a result return nothing, {} or "", depending on the server.
            answer = json.loads(text or "{}") or {}
        except ValueError:
            return Answer(CRASH, {}, f"{status} {text[:200]!r}")
        if status == 200:
            return Answer("", answer)
        message = answer.get("message") or answer.get("Message") or ""
        error = answer.get("__type", CRASH).split("#")[-1] if status < 500 else CRASH
        return Answer(error, {"Item": answer["Item"]} if answer.get("Item") else {}, message)

    def must(self, operation: str, body: Json) -> Json:
        """Sends a request that the test itself depends on."""
        answer = self.send(operation, body)
        if answer.error:
            raise RuntimeError(f"{self.name}: {operation} failed: {answer.error}: {answer.message}")
        return answer.body

    def post(self, data: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
        if time.monotonic() - self.used_at > IDLE_SECONDS_MAX:
            self.connection.close()
        self.used_at = time.monotonic()
        try:
            self.connection.request("POST", "/", data, headers)
            response = self.connection.getresponse()
            return response.status, response.read()
        except OSError as error:
            raise RuntimeError(f"{self.name} did not answer {data[:1000]!r}") from error
