"""The files that a cluster over TLS needs: whom all trust, and certificates for members and clients."""

import os
import ssl

from checks.support.harness.certificates import Authority


class Credentials:
    """In a directory. Whoever connects reads them again, so they can be replaced at any moment."""

    def __init__(self, dir: str) -> None:
        self.dir, self.trusted = dir, os.path.join(dir, "trusted.crt")
        self.authority = Authority(dir, "authority-1")
        self.trust(self.authority)
        # By member's name.
        self.addresses: dict[str, str] = {}
        self.authority.issue("client")

    def trust(self, *authorities: Authority) -> None:
        """From now on all trust these, and no others."""
        with open(f"{self.trusted}.new", "w") as bundle:
            for authority in authorities:
                with open(authority.cert) as cert:
                    bundle.write(cert.read())
        os.replace(f"{self.trusted}.new", self.trusted)

    def member_flags(self, name: str, host: str) -> list[str]:
        """The flags of a member on this host. It gets a new certificate."""
        self.addresses[name] = host
        cert, key = self.authority.issue(name, self.addresses[name])
        files = {"cert-file": cert, "key-file": key, "trusted-ca-file": self.trusted}
        return [f"--{side}{flag}={file}" for side in ("", "peer-") for flag, file in files.items()]

    def client_env(self, name: str = "client") -> list[str]:
        """What a client's command begins with, so that it shows the certificate with this name."""
        files = {"CACERT": self.trusted, "CERT": f"{self.dir}/{name}.crt", "KEY": f"{self.dir}/{name}.key"}
        return ["env", *(f"ETCDCTL_{variable}={file}" for variable, file in files.items())]

    def context(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.trusted)
        context.load_cert_chain(f"{self.dir}/client.crt", f"{self.dir}/client.key")
        return context

    def renew(self) -> None:
        """New certificates for everybody, signed by who is the authority now."""
        for name, address in self.addresses.items():
            self.authority.issue(name, address)
        self.authority.issue("client")
