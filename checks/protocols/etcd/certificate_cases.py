"""Generates the certificates of `certificate_forms.json` with OpenSSL 3.0, and says which are to be accepted.

Usage: python3 -m checks.protocols.etcd.certificate_cases > crates/quorate/tests/fixtures/certificate_forms.json
Then run certificate_forms.py, which checks every expectation against a real etcd.
"""

import json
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
        only_etcd_accepts: bool = False,
    ) -> None:
        files = [cert.file for cert in chain]
        roots = [cert.file for cert in trusted]
        etcd_accepts = refusal is None or only_etcd_accepts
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
        self.case("permitted short wildcard", [wildcard], [permits], "full host names", only_etcd_accepts=True)
        self.case("short wildcard for its parent", [wildcard], [ca], "name", host="members")
        self.case("short wildcard for another domain", [wildcard], [ca], "name", host="n1.others")
        self.case("bare wildcard", [self.issue(ca, "subjectAltName=DNS:*")], [ca], "name", host="members")

    def unsupported(self) -> None:
        """Forms that are refused with their cause."""
        ca, rsa = self.authority(CA), self.authority(CA, key="RSA-1024")
        unknown = "1.2.3.4=critical,ASN1:NULL"
        self.case("unknown critical extension", [self.issue(ca, NAMES, unknown)], [ca], "extension 1.2.3.4")
        pinned = self.issue(None, NAMES, CA, unknown)
        self.case("self-signed with an unknown critical extension", [pinned], [pinned], "extension 1.2.3.4")
        self.case("SHA-1", [self.issue(ca, NAMES, digest="sha1")], [ca], "SHA-1")
        self.case("RSA-1024 CA", [self.issue(rsa, NAMES)], [rsa], "1024-bit", only_etcd_accepts=True)
        constrained = self.issue(ca, NAMES, "policyConstraints=critical,inhibitPolicyMapping:1")
        self.case("policy constraints", [constrained], [ca], "extension 2.5.29.36", only_etcd_accepts=True)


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
        make.unsupported()
    used = {name for case in make.cases for name in [*case.chain, case.key, *case.trusted, case.crl]}
    cases = ",\n".join(json.dumps(asdict(case)) for case in make.cases)
    files = json.dumps({name: pem for name, pem in make.files.items() if name in used}, indent=0)
    print(f'{{"cases": [\n{cases}\n], "files": {files}}}')


if __name__ == "__main__":
    main()
