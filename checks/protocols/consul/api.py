"""A small keep-alive client of Consul's HTTP API. It sends targets exactly as given, follows no redirect and never retries."""

import http.client
import json
import select
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self


@dataclass(frozen=True)
class Response:
    status: int
    headers: Mapping[str, str]  # with lower-case names
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")

    @property
    def index(self) -> int:
        return int(self.headers["x-consul-index"])

    def json(self) -> Any:
        return json.loads(self.body)


class Client:
    """One connection to `address` ("host:port"), opened on demand. A failure raises OSError, and the next request connects again."""

    def __init__(self, address: str, timeout: float = 60, headers: Mapping[str, str] | None = None) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=timeout)
        self.headers = dict(headers or {})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.connection.close()

    def request(self, method: str, target: str, body: object = None) -> Response:
        """`body` is None, bytes, or a value to send as JSON."""
        self.send(method, target, body)
        return self.receive()

    def get(self, target: str) -> Response:
        return self.request("GET", target)

    def put(self, target: str, body: object = None) -> Response:
        return self.request("PUT", target, body)

    def delete(self, target: str) -> Response:
        return self.request("DELETE", target)

    def send(self, method: str, target: str, body: object = None) -> None:
        """Starts a request, such as a blocking query, whose response `receive` collects."""
        if self.connection.sock is not None and self.readable(0):
            self.close()  # The server has closed the idle connection.
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        try:
            self.connection.request(method, target, data, self.headers)
        except (BrokenPipeError, ConnectionResetError):
            pass  # A server may refuse an oversized body before it has read all of it. `receive` fails if there is no response.
        except OSError:
            self.close()
            raise

    def readable(self, timeout: float) -> bool:
        """Whether the response starts to arrive within `timeout` seconds."""
        poll = select.poll()
        poll.register(self.connection.sock, select.POLLIN)
        return bool(poll.poll(timeout * 1000))

    def receive(self) -> Response:
        try:
            reply = self.connection.getresponse()
            return Response(reply.status, {name.lower(): value for name, value in reply.getheaders()}, reply.read())
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise error if isinstance(error, OSError) else ConnectionError(repr(error))
