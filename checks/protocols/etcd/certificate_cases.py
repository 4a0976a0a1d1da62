"""Generates the certificates of `certificate_forms.json` with OpenSSL 3.0, and says which are to be accepted.

Usage: python3 -m checks.protocols.etcd.certificate_cases > crates/quorate/tests/fixtures/certificate_forms.json
Then run certificate_forms.py, which checks every expectation against a real etcd.
"""

import json
import ssl
import subprocess
import sys
import tempfile
from dataclasses import asdict, dataclass, field
from pathlib import Path

HOST = "n1.members"
NAMES = f"subjectAltName=DNS:{HOST}"
CA = "basicConstraints=critical,CA:TRUE"
NOT_CA = "basicConstraints=CA:FALSE"
CONFIG = """
[ca]
default_ca = this
[this]
database = index
serial = serial
crlnumber = crlnumber
new_certs_dir = .
unique_subject = no
policy = policy
[policy]
commonName = supplied
"""


def encode(tag: int, value: bytes) -> bytes:
    length = len(value).to_bytes(1 if len(value) < 256 else 2)
    return bytes([tag] if len(value) < 128 else [tag, 128 + len(length)]) + length + value


def contents(der: bytes) -> bytes:
    """The contents of the first DER value."""
    start = 2 + max(der[1] - 128, 0)
    return der[start : start + (int.from_bytes(der[2:start]) or der[1])]


def split(der: bytes) -> tuple[bytes, bytes]:
    """The first DER value, and what follows it."""
    first = encode(der[0], contents(der))
    return first, der[len(first) :]


@dataclass(frozen=True)
class Cert:
    file: str
    key: str
    subject: str


@dataclass
class Case:
    name: str
    # The files of the side that presents the certificate, and of the side that verifies it.
    chain: list[str]
    key: str
    trusted: list[str]
    crl: str | None
    # The name that the certificate must be valid for.
    host: str | None
    # A part of Quorate's error message, or None if it accepts the certificate.
    refusal: str | None
    etcd_accepts: bool


@dataclass
class Generator:
    dir: Path
    files: dict[str, str] = field(default_factory=dict)
    cases: list[Case] = field(default_factory=list)

    def openssl(self, command: str) -> str:
        words = ["openssl", *command.split()]
        return subprocess.run(words, cwd=self.dir, check=True, capture_output=True, text=True).stdout

    def save(self, name: str, pem: str) -> str:
        self.files[name] = pem
        (self.dir / name).write_text(pem)
        return name

    def key(self, name: str) -> str:
        """The key called `P-256`, `RSA-1024` or the like. Each suffix after a dot names another one."""
        kind = name.split(".")[0]
        if name not in self.files:
            rsa = f"RSA -pkeyopt rsa_keygen_bits:{kind.removeprefix('RSA-')}"
            algorithm = rsa if kind.startswith("RSA") else f"EC -pkeyopt ec_paramgen_curve:{kind}"
            self.save(name, self.openssl(f"genpkey -algorithm {algorithm}"))
        return name

    def issue(
        self,
        issuer: Cert | None,
        *extensions: str,
        subject: str = "leaf",
        key: str = "P-256",
        digest: str = "sha256",
        expired: bool = False,
    ) -> Cert:
        """Without an issuer the certificate is self-signed, and without extensions it is of version 1."""
        self.openssl(f"req -new -key {self.key(key)} -subj /CN={subject} -out request")
        (self.dir / "extensions").write_text("\n".join(extensions))
        signer = f"-cert {issuer.file} -keyfile {issuer.key}" if issuer else f"-selfsign -keyfile {key}"
        dates = f"-startdate 20200101000000Z -enddate {2021 if expired else 2120}0101000000Z"
        options = "-extfile extensions" if extensions else ""
        pem = self.openssl(f"ca -config config -batch -notext -in request -md {digest} {signer} {dates} {options}")
        file = self.save(f"{len(self.files)}.crt", pem)
        if not extensions and "Version: 1" not in self.openssl(f"x509 -in {file} -noout -text"):
            sys.exit("this OpenSSL does not make version 1 certificates: use 3.0 or 3.1")
        return Cert(file, key, subject)

    def patch(self, cert: Cert, issuer: Cert, old: bytes, new: bytes) -> Cert:
        """Replaces some bytes with what OpenSSL 3 would not write, and signs the certificate again."""
        signed, rest = split(contents(ssl.PEM_cert_to_DER_cert(self.files[cert.file])))
        assert contents(signed).count(old) == 1
        signed = encode(0x30, contents(signed).replace(old, new))
        (self.dir / "signed").write_bytes(signed)
        self.openssl(f"dgst -sha256 -sign {issuer.key} -out signature signed")
        der = encode(0x30, signed + split(rest)[0] + encode(3, b"\0" + (self.dir / "signature").read_bytes()))
        return Cert(self.save(f"{len(self.files)}.crt", ssl.DER_cert_to_PEM_cert(der)), cert.key, cert.subject)

    def with_serial(self, issuer: Cert, serial: bytes, *extensions: str) -> Cert:
        cert = self.issue(issuer, *extensions)
        version, rest = split(contents(contents(ssl.PEM_cert_to_DER_cert(self.files[cert.file]))))
        return self.patch(cert, issuer, version + split(rest)[0], version + encode(2, serial))

    def repeat(self, issuer: Cert, arc: int, value: str, *extensions: str, subject: str = "leaf", key: str = "P-256") -> Cert:
        """With a second copy of the extension 2.5.29.ARC, as `-addext` of OpenSSL 1.1.1 makes it."""
        cert = self.issue(issuer, *extensions, f"2.5.29.99=DER:{value}", subject=subject, key=key)
        return self.patch(cert, issuer, bytes([6, 3, 0x55, 0x1D, 99]), bytes([6, 3, 0x55, 0x1D, arc]))

    def authority(self, *extensions: str, key: str = "P-256.ca", expired: bool = False) -> Cert:
        return self.issue(None, *extensions, subject="ca", key=key, expired=expired)

    def revoke(self, issuer: Cert, cert: Cert, digest: str = "sha256") -> str:
        (self.dir / "index").write_text("")
        command = f"ca -config config -cert {issuer.file} -keyfile {issuer.key} -md {digest}"
        self.openssl(f"{command} -revoke {cert.file}")
        return self.save(f"{len(self.files)}.crl", self.openssl(f"{command} -gencrl -crldays 36500"))

    def case(
        self,
        name: str,
        chain: list[Cert],
        trusted: list[Cert],
        refusal: str | None = None,
        crl: str | None = None,
        host: str | None = HOST,
        etcd_differs: bool = False,
    ) -> None:
        files = [cert.file for cert in chain]
        roots = [cert.file for cert in trusted]
        etcd_accepts = (refusal is None) != etcd_differs
        self.cases.append(Case(name, files, chain[0].key, roots, crl, host, refusal, etcd_accepts))

    def form(
        self, form: str, *extensions: str, curve: str = "P-256", digest: str = "sha256", key: str = "P-256"
    ) -> None:
        """A certificate of one form is accepted, and refused with each defect."""
        ca, impostor = (self.authority(CA, key=f"{curve}.{suffix}") for suffix in ("ca", "other"))

        def issue(issuer: Cert, expired: bool = False) -> Cert:
            return self.issue(issuer, *extensions, key=key, digest=digest, expired=expired)

        good, revoked = issue(ca), issue(ca)
        crl, host = self.revoke(ca, revoked, digest), HOST if extensions else None
        child = self.issue(good, NAMES, subject="child", key="P-256.child")
        for defect, chain, refusal in [
            ("valid", [good], None),
            ("wrong issuer", [issue(impostor)], "invalid signature"),
            ("expired", [issue(ca, expired=True)], "has expired"),
            ("revoked", [revoked], "is revoked"),
            ("used as a CA", [child, good], "not a CA"),
        ]:
            self.case(f"{form}: {defect}", chain, [ca], refusal, crl, host)
        self.case(f"{form}: wrong name", [good], [ca], "name", host=f"a.{HOST}")

    def self_signed(self, form: str, *extensions: str) -> None:
        """A certificate that is itself in the CA file."""
        good, revoked, expired = (self.issue(None, *extensions, expired=n == 2) for n in range(3))
        trusted, crl = [good, revoked, expired], self.revoke(revoked, revoked)
        host = HOST if extensions else None
        for defect, cert, refusal in [
            ("valid", good, None),
            ("wrong issuer", self.issue(None, *extensions, key="P-256.other"), "invalid signature"),
            ("expired", expired, "has expired"),
            ("revoked", revoked, "is revoked"),
        ]:
            self.case(f"{form}: {defect}", [cert], trusted, refusal, crl, host)
        self.case(f"{form}: wrong name", [good], [good], "name", host=f"a.{HOST}")
        child = self.issue(good, NAMES, subject="child", key="P-256.child")
        is_ca = CA in extensions or not extensions
        self.case(f"{form}: used as a CA", [child], [good], None if is_ca else "not a CA")

    def issuers(self) -> None:
        """What a CA's own certificate allows."""
        ca, expired = self.authority(CA), self.authority(CA, expired=True)
        leaf = self.issue(ca, NAMES)
        self.case("unknown CA", [leaf], [self.issue(None, CA, subject="other")], "signed by an unknown authority")
        self.case("expired CA", [leaf], [expired], "CA whose certificate has expired")
        self.case("expired CA beside its renewal", [leaf], [expired, ca])
        self.case("trusted leaf without its CA", [leaf], [leaf])
        self.case("CA without keyCertSign", [leaf], [self.authority(CA, "keyUsage=cRLSign")], "not a CA")
        self.case("CA without basic constraints", [leaf], [self.authority(NAMES)], "not a CA")
        mail = "extendedKeyUsage=emailProtection"
        self.case("CA for another purpose", [leaf], [self.authority(CA, mail)], "excludes this use")
        self.case("leaf for another purpose", [self.issue(ca, NAMES, mail)], [ca], "wrong extended key usage")
        pinned = self.issue(None, NAMES, CA, mail)
        self.case("self-signed for another purpose", [pinned], [pinned], "wrong extended key usage")

        policies = "certificatePolicies=critical,1.2.3.4"
        any_usage = "extendedKeyUsage=anyExtendedKeyUsage"
        middle = self.issue(ca, CA, policies, any_usage, subject="middle", key="P-256.other")
        chain = [self.issue(middle, NAMES, policies), middle]
        self.case("intermediate with critical policies", chain, [ca])
        self.case("path too long", chain, [self.authority(f"{CA},pathlen:0")], "pathlen")
        crl = self.revoke(ca, middle)
        self.case("revoked intermediate", chain, [ca], "is revoked", crl)
        self.case("revoked intermediate in the CA file", chain, [middle, ca], "is revoked", crl)

        permits = self.authority(CA, "nameConstraints=critical,permitted;DNS:members")
        excludes = self.authority(CA, f"nameConstraints=critical,excluded;DNS:{HOST}")
        wildcard = self.issue(ca, "subjectAltName=DNS:*.members")
        self.case("permitted name", [leaf], [permits])
        self.case("excluded name", [leaf], [excludes], "do not permit")
        self.case("excluded name with CA:TRUE", [self.issue(ca, NAMES, CA)], [excludes], "do not permit")
        self.case("short wildcard over an excluded name", [wildcard], [excludes], "name constraints")
        self.case("permitted short wildcard", [wildcard], [permits], "full host names", etcd_differs=True)
        self.case("short wildcard for its parent", [wildcard], [ca], "name", host="members")
        self.case("short wildcard for another domain", [wildcard], [ca], "name", host="n1.others")
        self.case("bare wildcard", [self.issue(ca, "subjectAltName=DNS:*")], [ca], "name", host="members")

    def flaws(self) -> None:
        """Forms that etcd refuses. Quorate accepts those whose identity and constraints are unambiguous."""
        ca = self.authority(CA)
        negative, revoked = (self.with_serial(ca, serial, NAMES) for serial in (b"\xcf\x01", b"\xcf\x02"))
        crl = self.revoke(ca, revoked)
        self.case("negative serial", [negative], [ca], crl=crl, etcd_differs=True)
        self.case("negative serial: revoked", [revoked], [ca], "is revoked", crl)
        printable = self.patch(self.issue(ca, NAMES, subject="my_app"), ca, b"\x0c\x06my_app", b"\x13\x06my_app")
        self.case("underscore in a PrintableString", [printable], [ca], etcd_differs=True)
        identifiers = self.repeat(ca, 14, "040101", NAMES, "subjectKeyIdentifier=hash")
        self.case("two key identifiers", [identifiers], [ca], etcd_differs=True)
        self.case("different names twice", [self.repeat(ca, 17, "3003820161", NAMES)], [ca], "repeats the extension 2.5.29.17")
        client = self.repeat(ca, 37, "30060604551d2500", "extendedKeyUsage=anyExtendedKeyUsage")
        self.case("client with its usage twice", [client], [ca], host=None, etcd_differs=True)
        long = self.with_serial(ca, bytes([1] * 30), "extendedKeyUsage=anyExtendedKeyUsage")
        self.case("client with a long serial", [long], [ca], host=None)
        self.case("leaf with CA:TRUE and CA:FALSE", [self.repeat(ca, 19, "3000", NAMES, CA)], [ca], etcd_differs=True)
        for name, value, refusal in [("CA:TRUE twice", "30030101ff", None), ("CA:TRUE and CA:FALSE", "3000", "repeats")]:
            middle = self.repeat(ca, 19, value, CA, subject="middle", key="P-256.other")
            self.case(f"intermediate with {name}", [self.issue(middle, NAMES), middle], [ca], refusal, etcd_differs=not refusal)

    def unsupported(self) -> None:
        """Forms that are refused with their cause."""
        ca, rsa = self.authority(CA), self.authority(CA, key="RSA-1024")
        unknown = "1.2.3.4=critical,ASN1:NULL"
        self.case("unknown critical extension", [self.issue(ca, NAMES, unknown)], [ca], "extension 1.2.3.4")
        pinned = self.issue(None, NAMES, CA, unknown)
        self.case("self-signed with an unknown critical extension", [pinned], [pinned], "extension 1.2.3.4")
        self.case("SHA-1", [self.issue(ca, NAMES, digest="sha1")], [ca], "SHA-1")
        self.case("RSA-1024 CA", [self.issue(rsa, NAMES)], [rsa], "1024-bit", etcd_differs=True)
        constrained = self.issue(ca, NAMES, "policyConstraints=critical,inhibitPolicyMapping:1")
        self.case("policy constraints", [constrained], [ca], "extension 2.5.29.36", etcd_differs=True)


def main() -> None:
    with tempfile.TemporaryDirectory() as temporary:
        make = Generator(Path(temporary))
        for name, text in [("config", CONFIG), ("index", ""), ("serial", "01"), ("crlnumber", "01")]:
            (make.dir / name).write_text(text)
        make.form("version 1")
        make.form("CA:TRUE in a leaf", NAMES, CA, "keyUsage=digitalSignature")
        make.form("any usage", NAMES, "extendedKeyUsage=anyExtendedKeyUsage")
        make.form("critical policies", NAMES, "certificatePolicies=critical,1.2.3.4")
        make.form("short wildcard", "subjectAltName=DNS:*.members")
        make.form("P-521 key", NAMES, key="P-521")
        for curve, bits in [("P-521", 256), ("P-521", 384), ("P-521", 512), ("P-384", 512), ("P-256", 512)]:
            make.form(f"{curve} CA with SHA-{bits}", NAMES, curve=curve, digest=f"sha{bits}")
        make.self_signed("self-signed with CA:TRUE", NAMES, CA)
        make.self_signed("self-signed with CA:FALSE", NAMES, NOT_CA)
        make.self_signed("self-signed version 1")
        make.issuers()
        make.flaws()
        make.unsupported()
    used = {name for case in make.cases for name in [*case.chain, case.key, *case.trusted, case.crl]}
    cases = ",\n".join(json.dumps(asdict(case)) for case in make.cases)
    files = json.dumps({name: pem for name, pem in make.files.items() if name in used}, indent=0)
    print(f'{{"cases": [\n{cases}\n], "files": {files}}}')


if __name__ == "__main__":
    main()
