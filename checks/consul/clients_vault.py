"""Two Vault servers with Consul storage: the active one survives the loss of the store's leader, and the standby takes over after it."""

import json
from contextlib import ExitStack
from typing import Any

from api import Client
from clients_support import STABLE_LEADER, Part, follower
from servers import conda
from zookeeper.harness import replace_leader
from zookeeper.servers import free_ports


def call(address: str, method: str, path: str, body: object = None, token: str = "") -> dict[str, Any]:
    """Vault's response; empty if there is none."""
    try:
        with Client(address, headers={"X-Vault-Token": token}) as client:
            response = client.request(method, f"/v1/{path}", body)
    except OSError:
        return {}
    return response.json() if response.body else {}


def vault(part: Part) -> None:
    program = conda("vault", "vault=2.0.1") / "vault"
    ports = [f"127.0.0.1:{port}" for port in free_ports(4)]
    first, second = ports[:2]

    def is_active(address: str) -> bool:
        return bool(call(address, "GET", "sys/leader").get("is_self"))

    with part.cluster(flags=STABLE_LEADER) as servers, ExitStack() as stack:
        storage = {"address": servers.addresses[follower(servers)], "disable_registration": "true", "session_ttl": "10s"}
        processes = []
        for name, address, cluster in zip(("first", "second"), ports[:2], ports[2:]):
            settings = {
                "storage": {"consul": storage},
                "listener": {"tcp": {"address": address, "cluster_address": cluster, "tls_disable": True}},
                "api_addr": f"http://{address}",
                "cluster_addr": f"https://{cluster}",
                "disable_mlock": True,
            }
            (part.directory / f"{name}.json").write_text(json.dumps(settings))
            variables = {"OPTOUT_LICENSE_REPORTING": "true", "AWS_EC2_METADATA_DISABLED": "true", "SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true"}
            processes.append(stack.enter_context(part.background(name, [program, "server", f"-config={name}.json"], variables)))
            part.eventually(f"the {name} server starts", lambda: call(address, "GET", "sys/init"))
        secrets = call(first, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        token, key = secrets["root_token"], {"key": secrets["keys"][0]}
        call(first, "PUT", "sys/unseal", key)
        part.eventually("the first is active", lambda: is_active(first))
        call(second, "PUT", "sys/unseal", key)
        call(first, "PUT", "sys/mounts/secret", {"type": "kv"}, token)

        replace_leader(servers)
        call(first, "PUT", "secret/app", {"password": "kept"}, token)
        part.equal("it stays active when the store's leader dies", (is_active(first), is_active(second)), (True, False))
        processes[0].kill()
        part.eventually("the standby takes over", lambda: is_active(second))
        part.equal("it has the secret", call(second, "GET", "secret/app", token=token).get("data"), {"password": "kept"})
