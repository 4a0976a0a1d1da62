"""Three-member clusters that also have SASL DIGEST-MD5 users and a TLS port, and the certificates of their clients."""

from pathlib import Path

from checks.support.harness import free_ports
from checks.support.harness.certificates import Authority
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper.servers import Quorate, ZooKeeper

# kazoo's tests expect this account.
JAAS = 'Server {\n  org.apache.zookeeper.server.auth.DigestLoginModule required\n  user_jaasuser="jaas_password";\n};\n'


class Credentials:
    """The files of one cluster. For each name, `NAME.pem` has both key and certificate, as Java's client expects."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = Authority(str(directory))
        # Java's client verifies the name that the address resolves to.
        self.cert, self.key = self.authority.issue("server", f"{HOST},DNS:localhost")
        self.jaas = directory / "server.jaas"
        self.jaas.write_text(JAAS)
        self.addresses = [f"{HOST}:{port}" for port in free_ports(3)]

    def bundle(self, name: str) -> Path:
        path = self.directory / f"{name}.pem"
        path.write_text(path.with_suffix(".key").read_text() + path.with_suffix(".crt").read_text())
        return path

    def client(self, name: str, subject: str, authority: Authority | None = None) -> Path:
        """Issues a client certificate. The subject is in OpenSSL's notation."""
        issuer = authority or self.authority
        extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=clientAuth"]
        files = [str(self.directory / f"{name}.{suffix}") for suffix in ("key", "crt")]
        issuer.openssl(name, *files, "-utf8", "-subj", subject, "-CA", issuer.cert, "-CAkey", issuer.key, *extensions)
        return self.bundle(name)


class SecureZooKeeper(ZooKeeper):
    def __init__(self, credentials: Credentials) -> None:
        super().__init__(3, jaas=credentials.jaas)
        self.credentials = credentials

    def command(self, i: int) -> list[str]:
        self.settings = {
            "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
            "secureClientPortAddress": HOST,
            "secureClientPort": self.credentials.addresses[i].rpartition(":")[2],
            "ssl.keyStore.location": str(self.credentials.bundle("server")),
            "ssl.trustStore.location": self.credentials.authority.cert,
            "ssl.trustStore.type": "PEM",
        }
        return super().command(i)


class SecureQuorate(Quorate):
    def __init__(self, binary: Path, credentials: Credentials) -> None:
        flags = [
            f"--zookeeper-jaas-file={credentials.jaas}",
            f"--cert-file={credentials.cert}",
            f"--key-file={credentials.key}",
            f"--trusted-ca-file={credentials.authority.cert}",
            "--client-cert-auth",
        ]
        super().__init__(binary, 3, flags)
        self.credentials = credentials

    def command(self, i: int) -> list[str]:
        tls = f",tls://{self.credentials.addresses[i]}"
        return [word + tls if word.startswith("--listen-zookeeper-urls=") else word for word in super().command(i)]
