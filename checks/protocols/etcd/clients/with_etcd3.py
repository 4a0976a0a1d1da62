"""Checks a secured cluster with the package etcd3. How it is called and what it prints: `__main__.py`.

This client knows one endpoint and logs in once, so it is made anew when its token is refused or its
connection breaks. The package etcd3gw knows no logins.
"""

import os
import queue
import sys
from collections.abc import Callable
from urllib.parse import urlsplit

import etcd3
import grpc

from checks.protocols.etcd.clients.said import PATIENCE, Wrong, check_secured, expect, until_done

OWN = "/jobs/python/"
GONE = (etcd3.exceptions.ConnectionFailedError, etcd3.exceptions.ConnectionTimeoutError)


class Program:
    def __init__(self, certs: str, endpoint: str) -> None:
        self.certs, self.url = certs, urlsplit(endpoint)
        # Values of a watched key, or the error that ended the watch.
        self.seen: queue.Queue[bytes | Exception] = queue.Queue()

    def connect(self, name: str, user: str | None = None, password: str | None = None) -> etcd3.Etcd3Client:
        """Shows the certificate with this name, and logs in if there is a user."""
        file = lambda end: os.path.join(self.certs, end)
        return etcd3.client(
            host=self.url.hostname,
            port=self.url.port,
            ca_cert=file("ca.crt"),
            cert_cert=file(f"{name}.crt"),
            cert_key=file(f"{name}.key"),
            timeout=PATIENCE,
            user=user,
            password=password,
        )

    def log_in(self) -> None:
        self.client = until_done(lambda: self.connect("guest", "alice", "alice's"), (*GONE, grpc.RpcError))

    def certificate(self) -> None:
        with self.connect("carol") as client:
            client.put(OWN + "carol", "1")
            expect(b"1", client.get(OWN + "carol")[0])
            refused(lambda: client.get("secret"), grpc.StatusCode.PERMISSION_DENIED, "permission denied")

    def wrong_password(self) -> None:
        why = "authentication failed, invalid user ID or password"
        refused(lambda: self.connect("guest", "alice", "wrong"), grpc.StatusCode.INVALID_ARGUMENT, why)

    def put_and_get(self) -> None:
        self.client.put(OWN + "a", "1")
        expect(b"1", self.client.get(OWN + "a")[0])

    def transaction(self) -> None:
        txn = self.client.transactions
        done, _ = self.client.transaction([txn.value(OWN + "a") == "1"], [txn.put(OWN + "a", "2")], [])
        expect(True, done)

    def permission_denied(self) -> None:
        denied = grpc.StatusCode.PERMISSION_DENIED
        refused(lambda: self.client.put("secret", "1"), denied, "permission denied")

    def leased(self) -> None:
        self.lease = self.client.lease(100)
        self.client.put(OWN + "leased", "1", lease=self.lease)
        expect(100, self.lease.refresh()[0].TTL)

    def watch(self, revision: int | None = None) -> None:
        def note(answer: etcd3.watch.WatchResponse | Exception) -> None:
            if isinstance(answer, Exception):
                self.seen.put(answer)
            else:
                for event in answer.events:
                    self.revision = event.mod_revision
                    self.seen.put(event.value)

        self.client.add_watch_callback(OWN + "watched", note, start_revision=revision)

    def watched(self) -> None:
        self.watch()
        self.client.put(OWN + "watched", "1")
        expect(b"1", self.seen.get(timeout=PATIENCE))

    def new_password(self) -> None:
        # The old token is refused, and a new login helps.
        refused(lambda: self.client.get(OWN + "a"), grpc.StatusCode.UNAUTHENTICATED, "invalid auth token")
        self.log_in()
        self.put_and_get()

    def watch_goes_on(self) -> None:
        ended = self.seen.get(timeout=PATIENCE)
        if not isinstance(ended, grpc.RpcError):
            raise Wrong(f"the watch saw {ended!r}")
        self.log_in()
        self.client.put(OWN + "watched", "2")
        # Behind what it has seen, so that it sees what was written meanwhile.
        self.watch(self.revision + 1)
        expect(b"2", self.seen.get(timeout=PATIENCE))

    def lease_lives(self) -> None:
        self.lease.etcd_client = self.client
        expect(100, self.lease.refresh()[0].TTL)
        expect(b"1", self.client.get(OWN + "leased")[0])


def refused(run: Callable[[], object], code: grpc.StatusCode, why: str) -> None:
    """That the package passes on what gRPC says."""
    try:
        run()
    except grpc.RpcError as error:
        expect((code, f"etcdserver: {why}"), (error.code(), error.details()))
    else:
        raise Wrong("was accepted")


if __name__ == "__main__":
    check_secured(Program(sys.argv[1], sys.argv[2]))
