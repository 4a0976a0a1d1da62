"""Single requests to etcd's JSON gateway."""

import base64
import json
import urllib.error
import urllib.request
from typing import Any


class Rejected(RuntimeError):
    """The server has answered a request with an error."""


def b64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def send(endpoint: str, path: str, body: object, seconds: float, token: str = "") -> Any:
    """The open response."""
    request = urllib.request.Request(f"{endpoint}/v3/{path}", json.dumps(body).encode(), {"Authorization": token} if token else {})
    try:
        return urllib.request.urlopen(request, timeout=seconds)
    except urllib.error.HTTPError as error:
        raise Rejected(f"{path}: {error.read().decode()}") from error


def post(endpoint: str, path: str, body: object) -> Any:
    with send(endpoint, path, body, seconds=600) as answer:
        return json.load(answer)
