"""Certificates for members and clients, made by openssl."""

import os
import subprocess

MAKE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 365".split()


class Authority:
    """Signs certificates. Its own is in the directory as `NAME.crt`, and its key as `NAME.key`."""

    def __init__(self, dir: str, name: str = "ca") -> None:
        self.dir = dir
        self.cert, self.key = os.path.join(dir, f"{name}.crt"), os.path.join(dir, f"{name}.key")
        if not os.path.exists(self.cert):
            os.makedirs(dir, exist_ok=True)
            # Python refuses an authority without a key usage.
            self.openssl(f"authority {name}", self.key, self.cert, "-addext", "keyUsage=critical,keyCertSign,cRLSign")

    def openssl(self, common_name: str, key: str, cert: str, *options: str) -> None:
        words = [*MAKE, "-subj", f"/CN={common_name}", "-keyout", key, "-out", cert, *options]
        subprocess.run(words, check=True, capture_output=True)

    def issue(self, name: str, address: str | None = None) -> tuple[str, str]:
        """Writes `NAME.crt` and `NAME.key`: for a member if there is an address, else for a client."""
        purposes = "serverAuth,clientAuth" if address else "clientAuth"
        extensions = ["basicConstraints=CA:FALSE", f"extendedKeyUsage={purposes}"]
        if address:
            extensions.append(f"subjectAltName=IP:{address}")
        added = [word for extension in extensions for word in ("-addext", extension)]
        files = [os.path.join(self.dir, f"{name}.{end}") for end in ("key", "crt")]
        new = [f"{file}.new" for file in files]
        self.openssl(name, *new, "-CA", self.cert, "-CAkey", self.key, *added)
        for file in files:
            # Whoever reads a file sees the old one or the new one.
            os.replace(f"{file}.new", file)
        return files[1], files[0]
