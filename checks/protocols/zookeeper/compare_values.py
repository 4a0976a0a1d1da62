"""The paths, ACLs and credentials that the comparison uses, both ordinary and odd."""

import base64
import hashlib
from typing import Any

from checks.protocols.zookeeper.wire import Op, Request

READ, WRITE, CREATE, DELETE, ADMIN, ALL = 1, 2, 4, 8, 16, 31
PERSISTENT, EPHEMERAL, SEQUENTIAL, EPHEMERAL_SEQUENTIAL, CONTAINER, TTL, TTL_SEQUENTIAL = range(7)
OPEN = [(ALL, "world", "anyone")]
MAX_TTL = 2**40 - 1
DAY = 86_400_000


def digest(credentials: str) -> str:
    return f"{credentials.partition(':')[0]}:{base64.b64encode(hashlib.sha1(credentials.encode()).digest()).decode()}"


def login(credentials: str) -> Request:
    return (Op.AUTH, 0, "digest", credentials.encode())


def create(path: str | None, flags: int = PERSISTENT, acl: Any = OPEN, data: bytes | None = b"") -> Request:
    return (Op.CREATE2, path, data, acl, flags)


SUPER = "super:secret"
CREDENTIALS = ["alice:one", "bob:two", "alice:other", "nocolon", "carol:with:colons", ":", "zoë:ü"]
SASL_USERS = {"alice": "one", "dave": "four", "super": "five"}

IDENTITIES = [
    *[("world", "anyone")] * 4,
    *(("digest", digest(credentials)) for credentials in CREDENTIALS),
    *(("sasl", user) for user in SASL_USERS),
    *(("ip", address) for address in ["127.0.0.1", "127.0.0.2", "127.0.0.0/8", "127.0.0.2/31", "127.0.0.3/30", "0.0.0.0/0", "::1", "::/0"]),
    ("auth", ""),
    ("auth", "ignored"),
    ("x509", "CN=alice,O=Example"),
]
# Some are valid, to a degree that may be surprising.
ODD_IDENTITIES = [
    *(("world", id) for id in ["", "everyone", "Anyone"]),
    *(("digest", id) for id in ["", "alice", "alice:", ":hash", "a:b:c", "a:b:", "a:b::", "a::b", ":"]),
    *(("ip", id) for id in ["", "host", "127.0.0", "127.0.0.1.1", "127.0.0.256", "127.0.0.1/33", "127.0.0.1/-1", "127.0.0.1/", "/8"]),
    *(("ip", id) for id in ["127.000.0.001", "+127.0.0.1/+8", "127.0.0.1/8/8", "::1/129", "1::2::3", "::ffff:127.0.0.1", "fe80::/10"]),
    *(("ip", id) for id in ["1:2:3:4:5:6:7:8", "1:2:3:4:5:6:7::", "[::1]", " 127.0.0.1"]),
    *(("sasl", id) for id in ["", "a/b", "a@REALM", "a/b@REALM", "a@b@c", "a/b/c@REALM", "a/b/c", "a@b/c"]),
    *(("x509", id) for id in ["", "alice", "CN=", "CN=a, OU=b", "cn=a+OU=b", "CN=a\\,b", "=a", "1.2.3=a"]),
    *((scheme, "anyone") for scheme in ["", "super", "unknown", "World"]),
]
# Appended to the path of a node. U+DCFF stands for the byte 0xFF, which is not UTF-8.
ODD_SUFFIXES = [
    *["/", "//", "//a", "/a/", "/.", "/..", "/./a", "/../a", "/...", "/.a", "/a.", "/..a", "/a b", "/ ", "/%00", "/\\", "/zookeeper"],
    *["\0", "/\0", "/a\0b", "/\0/a", "/\x01", "/\x1f", "/\n", "/~", "/\x7f", "/\x9f", "/\xa0", "/é", "/日本語", "/\ud7ff", "/\ue000"],
    *["/\uf8ff", "/\uf900", "/\uffef", "/\ufff0", "/\uffff", "/\U0001f600", "/\udcff", "/" + "long" * 300],
]
ODD_PATHS = ["relative", "relative/a", ".", "..", "\0", " ", "//", "/missing/a"]
