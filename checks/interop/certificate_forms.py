#!/usr/bin/env python3
"""Presents each client certificate of `certificate_forms.json` to Quorate and to a real etcd.

Usage: certificate_forms.py QUORATE ETCD
ETCD must be 3.7 or later: older releases of Go accept more. Ends with exit code 1 if a verdict is unexpected.
"""

import base64
import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from certificate_cases import Case
from certificates import Authority
from ports import free_ports
from targets import PATIENCE

FIXTURE = Path(__file__).parents[2] / "crates/quorate/tests/fixtures/certificate_forms.json"


def answers(connection: http.client.HTTPConnection) -> bool:
    try:
        connection.request("GET", "/version")
        return connection.getresponse().status == 200
    except (ConnectionError, ssl.SSLError):
        return False
    finally:
        connection.close()


@contextmanager
def serve(command: list[str], case: Case, files: dict[str, str]) -> Iterator[int]:
    """Runs a server that verifies clients as the case says. Yields its TLS port."""
    with tempfile.TemporaryDirectory() as temporary:
        dir = Path(temporary)
        cert, key = Authority(temporary).issue("server", "127.0.0.1")
        (dir / "trusted").write_text("".join(files[name] for name in case.trusted))
        plain, secure, peer = free_ports(3)
        flags = [
            f"--data-dir={dir}/data",
            f"--listen-client-urls=http://127.0.0.1:{plain},https://127.0.0.1:{secure}",
            f"--advertise-client-urls=http://127.0.0.1:{plain}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-cluster=default=http://127.0.0.1:{peer}",
            f"--cert-file={cert}",
            f"--key-file={key}",
            f"--trusted-ca-file={dir}/trusted",
        ]
        if case.crl:
            # etcd reads only DER.
            (dir / "crl").write_bytes(base64.b64decode(files[case.crl].split("-----")[2]))
            flags.append(f"--client-crl-file={dir}/crl")
        if case.host:
            flags.append(f"--client-cert-allowed-hostname={case.host}")
        env = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
        with open(dir / "log", "w") as log, subprocess.Popen(command + flags, env=env, stderr=log) as server:
            try:
                deadline = time.monotonic() + PATIENCE
                while not answers(http.client.HTTPConnection("127.0.0.1", plain, timeout=PATIENCE)):
                    if server.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"{case.name}: {command[0]} does not start:\n{(dir / 'log').read_text()}")
                    time.sleep(0.05)
                yield secure
            finally:
                server.kill()


def is_accepted(port: int, case: Case, files: dict[str, str]) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    # OpenSSL would otherwise refuse to send the weak certificates.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    with tempfile.NamedTemporaryFile("w") as identity:
        identity.write("".join(files[name] for name in [*case.chain, case.key]))
        identity.flush()
        context.load_cert_chain(identity.name)
    return answers(http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=context))


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    fixture = json.loads(FIXTURE.read_text())
    files: dict[str, str] = fixture["files"]
    by_server: dict[str, list[Case]] = {}
    for case in (Case(**fields) for fields in fixture["cases"]):
        by_server.setdefault(repr((case.trusted, case.crl, case.host)), []).append(case)
    passed = failed = 0
    for kind, command in [("quorate", [sys.argv[1], "serve"]), ("etcd", [sys.argv[2]])]:
        for cases in by_server.values():
            with serve(command, cases[0], files) as port:
                for case in cases:
                    expected = case.etcd_accepts if kind == "etcd" else case.refusal is None
                    if is_accepted(port, case, files) == expected:
                        passed += 1
                    else:
                        failed += 1
                        print(f"FAILED: {kind} {'refuses' if expected else 'accepts'}: {case.name}", flush=True)
    print(f"{passed} passed, {failed} failed")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
