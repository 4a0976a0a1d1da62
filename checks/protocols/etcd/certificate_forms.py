"""Presents each client certificate of `certificate_forms.json` to Quorate and to a real etcd.

Usage: python3 -m checks.protocols.etcd.certificate_forms QUORATE ETCD
ETCD must be 3.7 or later: older releases of Go accept more. Ends with exit code 1 if a verdict is unexpected.
A deliberate difference is expected too, and is listed in the output.
"""

import base64
import http.client
import json
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from checks.support.harness import ROOT, Member, Place, Report, Timeout, free_port
from checks.support.harness.certificates import Authority
from checks.protocols.etcd.certificate_cases import Case

FIXTURE = ROOT / "crates/quorate/tests/fixtures/certificate_forms.json"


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
        place, secure = Place.local(f"{dir}/data"), free_port()
        flags = [f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={dir}/trusted"]
        if case.crl:
            # etcd reads only DER.
            (dir / "crl").write_bytes(base64.b64decode(files[case.crl].split("-----")[2]))
            flags.append(f"--client-crl-file={dir}/crl")
        if case.host:
            flags.append(f"--client-cert-allowed-hostname={case.host}")
        server = Member.alone(command, place, *flags)
        server.set_flag("--listen-client-urls", f"{place.client_url},https://127.0.0.1:{secure}")
        plain = place.client_url.removeprefix("http://")
        with server:
            server.wait_until(f"the start for {case.name}", lambda: answers(http.client.HTTPConnection(plain, timeout=Timeout.seconds)))
            yield secure


def serves_quorate(quorate: str, port: int, identity: str) -> bool:
    options = [f"--endpoints=https://127.0.0.1:{port}", "--insecure-skip-tls-verify", f"--cert={identity}", f"--key={identity}"]
    limits = [f"--{limit}-timeout={Timeout.seconds}s" for limit in ("dial", "command")]
    done = subprocess.run([quorate, "put", "key", "value", *options, *limits], capture_output=True, text=True, check=False)
    # A refusal arrives as an alert or as a broken connection. Both have exit code 3.
    assert done.returncode in (0, 3), done
    return done.returncode == 0


def is_accepted(quorate: str, port: int, case: Case, files: dict[str, str]) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    # OpenSSL would otherwise refuse to send the weak certificates.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    with tempfile.NamedTemporaryFile("w") as identity:
        identity.write("".join(files[name] for name in [*case.chain, case.key]))
        identity.flush()
        try:
            context.load_cert_chain(identity.name)
        except ssl.SSLError:
            # OpenSSL 3 does not present a certificate with a repeated extension.
            return serves_quorate(quorate, port, identity.name)
    return answers(http.client.HTTPSConnection("127.0.0.1", port, timeout=Timeout.seconds, context=context))


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    fixture = json.loads(FIXTURE.read_text())
    files: dict[str, str] = fixture["files"]
    by_server: dict[str, list[Case]] = {}
    for case in (Case(**fields) for fields in fixture["cases"]):
        by_server.setdefault(repr((case.trusted, case.crl, case.host)), []).append(case)
    report = Report()
    for kind, command in [("quorate", [sys.argv[1], "serve"]), ("etcd", [sys.argv[2]])]:
        for cases in by_server.values():
            with serve(command, cases[0], files) as port:
                for case in cases:
                    expected = case.etcd_accepts if kind == "etcd" else case.refusal is None
                    report.equal(f"whether {kind} accepts {case.name}", is_accepted(sys.argv[1], port, case, files), expected)
    for case in (case for cases in by_server.values() for case in cases):
        if case.etcd_accepts != (case.refusal is None):
            print(f"only {'etcd' if case.etcd_accepts else 'Quorate'} is to accept: {case.name}")
    sys.exit(report.finish())


if __name__ == "__main__":
    main()
