"""OpenTofu's consul backend: the state lock across a change of leader, and a state that has to be split into chunks."""

import json
import random

from checks.protocols.consul.clients_support import STABLE_LEADER, TIMEOUT, Part, follower, gated, request
from checks.protocols.consul.servers import conda
from checks.protocols.zookeeper.harness import replace_leader

MAX_VALUE_BYTES = 512 * 1024
# terraform_data is built in, so no provider is downloaded. The state has the payload twice, as input and as output.
CONFIGURATION = """
terraform {
  backend "consul" {
    address = "%s"
    scheme  = "http"
    path    = "tofu/state"
    lock    = true
  }
}

resource "terraform_data" "payload" {
  input = sensitive(file("payload"))

  provisioner "local-exec" {
    command = "%s"
  }
}
"""


def opentofu(part: Part) -> None:
    tofu = str(conda("opentofu", "opentofu=1.11.5") / "tofu")
    apply = [tofu, "apply", "-auto-approve", "-no-color"]

    def new_payload(size: int) -> str:
        payload = random.Random(size).randbytes(size // 2).hex()
        (part.directory / "payload").write_text(payload)
        return payload

    def stored_payload(state: bytes) -> str:
        return json.loads(state)["resources"][0]["instances"][0]["attributes"]["input"]["value"]

    def locked(name: str) -> None:
        part.refused(name, part.run([tofu, "plan", "-no-color"]), "Error acquiring the state lock", "OperationTypeApply")

    with part.cluster(flags=STABLE_LEADER) as servers:
        member = follower(servers)

        def chunks() -> list[str]:
            return [key for key in request(servers, member, "GET", "/v1/kv/tofu/?keys").json() if "/tfstate." in key]

        (part.directory / "main.tf").write_text(CONFIGURATION % (servers.addresses[member], gated("apply")))
        payload = new_payload(600_000)
        part.output([tofu, "init", "-no-color"])
        with part.background("apply", apply) as process:
            part.eventually("apply starts", (part.directory / "apply.started").exists)
            locked("apply holds the lock")
            replace_leader(servers)
            locked("apply still holds the lock after the kill")
            (part.directory / "apply.finish").touch()
            part.equal("apply succeeds", process.wait(TIMEOUT), 0)

        state = part.output([tofu, "state", "pull"])
        part.check("the state has the payload", len(state) > 2 * MAX_VALUE_BYTES and stored_payload(state) == payload, len(state))
        part.equal("the state is stored in chunks", len(chunks()), 3)
        replace_leader(servers)
        part.equal("the state is unchanged after a second kill", part.output([tofu, "state", "pull"]), state)

        payload = new_payload(100)
        part.output(apply)
        part.equal("a small state replaces it", stored_payload(part.output([tofu, "state", "pull"])), payload)
        part.equal("the chunks are deleted", chunks(), [])
        part.output([tofu, "workspace", "new", "staging"])
        part.equal("workspaces are listed", part.output([tofu, "workspace", "list", "-no-color"]).split(), [b"default", b"*", b"staging"])
