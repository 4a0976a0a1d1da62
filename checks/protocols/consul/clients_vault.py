"""Two Vault servers with Consul storage and registration: the active one survives the loss of the store's leader, and DNS follows a failover."""

import json
from contextlib import ExitStack
from typing import Any

from checks.protocols.consul.api import Client
from checks.protocols.consul.clients_catalog import Catalog, disrupt
from checks.protocols.consul.clients_support import Part, follower
from checks.protocols.consul.servers import conda
from checks.support.harness import free_ports
from checks.protocols.zookeeper.harness import replace_leader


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

    catalog = Catalog(part.quorate) if part.quorate else None

    def resolves(name: str, service: str, address: str) -> None:
        if catalog:
            catalog.resolves(part, name, service, int(address.rpartition(":")[2]))

    with part.cluster(catalog) as servers, ExitStack() as stack:
        storage = {"address": servers.addresses[follower(servers)], "disable_registration": "false" if catalog else "true", "session_ttl": "10s"}
        processes = {}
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
            processes[address] = stack.enter_context(part.background(name, [program, "server", f"-config={name}.json"], variables))
            part.eventually(f"the {name} server starts", lambda: call(address, "GET", "sys/init"))
        secrets = call(first, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        token, key = secrets["root_token"], {"key": secrets["keys"][0]}
        call(first, "PUT", "sys/unseal", key)
        part.eventually("the first is active", lambda: is_active(first))
        resolves("only the unsealed server", "vault", first)
        call(second, "PUT", "sys/unseal", key)
        call(first, "PUT", "sys/mounts/secret", {"type": "kv"}, token)
        resolves("the active server", "active.vault", first)
        resolves("the standby", "standby.vault", second)

        def after_kill() -> None:
            call(first, "PUT", "secret/app", {"password": "kept"}, token)
            part.equal("it stays active when the store's leader dies", (is_active(first), is_active(second)), (True, False))

        if catalog:
            disrupt(part, servers, after_kill)
        else:
            replace_leader(servers)
            after_kill()
        # Vault gives up its lock when its own member restarts, so either server may be active now.
        active = part.eventually("one server is active", lambda: next(filter(is_active, processes), None))
        standby = second if active == first else first
        resolves("the active server after the restarts", "active.vault", active)
        processes[active].kill()
        part.eventually("the standby takes over", lambda: is_active(standby))
        resolves("only the new active server", "active.vault", standby)
        part.equal("it has the secret", call(standby, "GET", "secret/app", token=token).get("data"), {"password": "kept"})
