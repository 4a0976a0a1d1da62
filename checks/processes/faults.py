"""The faults of all scenarios. Each declares its symptoms to the members' judges, and raises `Missed` or another error if it has no effect."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from checks.support.harness import Member, Place, wait_for
from checks.support.harness.log_pipe import LogPipe
from checks.support.harness.network import CLIENTS
from checks.processes import damage
from checks.processes.damage import Damage, Missed
from checks.processes.deployment import Deployment
from checks.processes.injection import Injection

# The sections of symptoms.txt for each kind of damage.
SYMPTOMS: dict[Damage, list[str]] = {
    damage.flip_cold_blocks: ["corrupt-store"],
    damage.flip_many_blocks: ["corrupt-store"],
    damage.overwrite_store: ["corrupt-store"],
    damage.delete_store: ["corrupt-store"],
    damage.diverge: ["corrupt-store"],
    damage.flip_earlier_frame: ["corrupt-log", "lost-data"],
    damage.flip_last_frame: ["lost-data"],
    damage.flip_identity: ["lost-data"],
    damage.wipe: ["lost-data"],
    damage.delete_directory: ["lost-data"],
}
Hosts = Sequence[Member | Place]


def addresses(hosts: Hosts) -> list[str]:
    return [(it.place if isinstance(it, Member) else it).host for it in hosts]


def freeze(process: subprocess.Popen[bytes]) -> None:
    """Returns when all of its threads have stopped."""
    process.send_signal(signal.SIGSTOP)
    state = os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT) if process.returncode is None else None
    if not state or state.si_code != os.CLD_STOPPED:
        raise Missed(f"process {process.pid} had exited before its pause")


class Faults:
    def __init__(self, cluster: Deployment) -> None:
        self.cluster, self.run = cluster, cluster.run

    def declare(self, members: Iterable[Member] = (), *faults: str) -> None:
        """Also declares the consequences for the other members."""
        cluster = self.cluster
        for member in members:
            member.judge.explain(*faults)
        # Whichever half a fault or its remedy stops, the other continues with the witness.
        for member in cluster.voters if cluster.witness else []:
            member.judge.explain("outdated")
        # Once a majority has lost data, it may form a history that contradicts the other members.
        if 2 * sum("lost-data" in it.judge.faults for it in cluster.voters) > len(cluster.voters):
            for member in cluster.members:
                member.judge.explain("rejected")

    # Processes

    def kill(self, *members: Member) -> None:
        """At nearly the same moment."""
        self.declare()
        exited = [member.name for member in members if not member.running()]
        for member in members:
            member.signal(signal.SIGKILL)
        for member in members:
            member.kill()
        if exited:
            raise Missed(f"{', '.join(exited)} had exited before the kill")

    def pause(self, *members: Member) -> None:
        self.declare()
        for member in members:
            freeze(member.process)

    def resume(self, *members: Member) -> None:
        for member in members:
            member.signal(signal.SIGCONT)

    @contextmanager
    def paused_witness(self) -> Iterator[None]:
        assert self.cluster.witness
        freeze(self.cluster.witness.process)
        yield
        self.cluster.witness.process.send_signal(signal.SIGCONT)

    def move(self, member: Member, peer_url: str) -> None:
        """Kills the member, and gives it another address for its next start. Its flags have the others' first addresses."""
        self.kill(member)
        member.place.peer_url = peer_url
        peers = {name: url for name, url in self.cluster.first_peers.items() if url != peer_url} | {member.name: peer_url}
        member.set_flag("--initial-cluster", ",".join(f"{name}={url}" for name, url in peers.items()))
        for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
            member.set_flag(flag, peer_url)

    def beside(self, member: Member, kind: str, peer_url: str | None = None) -> Member:
        """A process with the member's flags, but its own directory and addresses."""
        label = f"{kind}{len(self.cluster.processes)}{member.name}"
        place = Place.local(f"{self.cluster.dir}/disks/{label}/{kind}")
        place.peer_url = peer_url or place.peer_url
        command = member.command
        for field in ("client_url", "peer_url", "data_dir"):
            command = [word.replace(getattr(member.place, field), getattr(place, field)) for word in command]
        self.cluster.processes.append(Member(member.name, place, command, f"{self.cluster.dir}/{label}.log", **member.options))
        return self.cluster.processes[-1]

    def clone(self, member: Member) -> Member:
        """A second process on a copy of the member's data, for the caller to start."""
        clone = self.beside(member, "clone")
        self.snapshot(member, clone.data)
        self.declare([clone], "lost-data", *member.judge.faults)
        self.cluster.clones.append(clone)
        return clone

    def twin(self, victims: list[Member], saved: Path) -> None:
        """A whole cluster with the same IDs runs on the saved directories, and takes over the victims' peer addresses."""
        cluster = self.cluster
        self.declare()
        cluster.stop(cluster.twins + victims)
        twins = {it: self.beside(it, "twin", it.place.peer_url if it in victims else None) for it in cluster.members}
        for member, twin in twins.items():
            peers = [twins[it] for it in cluster.members if it in cluster.voters or it is member]
            twin.set_flag("--initial-cluster", ",".join(f"{it.name}={it.place.peer_url}" for it in peers))
            twin.set_flag("--recover-from", None)
            shutil.copytree(saved / twin.name, twin.data)
        cluster.twins = list(twins.values())
        self.declare(victims + cluster.twins, "address-taken")
        cluster.start(cluster.twins)
        for twin in (twins[it] for it in victims):
            twin.wait_until("its twin answers", lambda: cluster.attempt("maintenance/status", {}, twin))

    def evict_twins(self) -> None:
        taken = {twin.place.peer_url for twin in self.cluster.twins}
        self.cluster.stop(self.cluster.twins)
        self.cluster.start(member for member in self.cluster.members if member.place.peer_url in taken)

    # The network

    def cut(self, senders: Hosts, receivers: Hosts, clients: bool = False) -> None:
        """Drops the packets of one direction, and with `clients` also theirs."""
        assert self.run.network
        self.declare()
        for receiver in addresses(receivers):
            self.run.network.drop([*addresses(senders), *[CLIENTS] * clients], receiver)

    def separate(self, one: Hosts, other: Hosts) -> None:
        self.cut(one, other)
        self.cut(other, one)

    def isolate(self, *members: Member) -> None:
        """They still reach each other, their clients and the witness."""
        self.separate(members, self.cluster.others(*members))

    @contextmanager
    def lost_large_packets(self, sender: Member) -> Iterator[None]:
        """Within the block, only the member's small packets reach its peers, as with a wrong MTU. Then the network is healed."""
        network, receivers = self.run.network, addresses(self.cluster.others(sender))
        assert network
        self.declare()
        before = sum(map(network.large_packets_lost, receivers))
        for receiver in receivers:
            network.drop([sender.place.host], receiver, only_large=True)
        yield
        self.heal()
        if sum(map(network.large_packets_lost, receivers)) == before:
            raise Missed(f"{sender.name} has sent no large packet")

    def reset_connections(self) -> None:
        """Those between the members, and those to the witness's store."""
        assert self.run.network
        self.declare()
        if not sum(map(self.run.network.reset_connections, addresses(self.cluster.members))):
            raise Missed("no connection was reset")

    def heal(self) -> None:
        assert self.run.network
        self.run.network.heal()

    def renew_certificates(self) -> None:
        self.declare(self.cluster.members, "replaced-certificate")
        self.cluster.credentials.renew()

    # The log

    @contextmanager
    def blocked_log(self, pipe: LogPipe) -> Iterator[None]:
        """Within the block, the pipe is full and nobody reads it."""
        self.declare()
        freeze(pipe.reader)
        pipe.fill()
        yield
        pipe.reader.send_signal(signal.SIGCONT)

    # Data

    def damage(self, member: Member, kind: Damage) -> None:
        self.declare([member], *SYMPTOMS[kind])
        if kind is damage.wipe and member.running():
            self.declare([member], "lost-data-while-running")
        if kind is damage.diverge:
            self.declare(self.cluster.members, "divergence")
        self.run.log(f"  {member.name}: {kind(member.data, self.run.rng)}")

    def snapshot(self, member: Member, target: Path) -> None:
        """Copies the data directory, like a snapshot of its volume. The member need not run."""
        with suppress(Missed):
            self.pause(member)
        try:
            damage.replace(target, member.data)
        finally:
            self.resume(member)

    def replace_data(self, member: Member, source: Path) -> None:
        self.declare([member], "lost-data")
        damage.replace(member.data, source)

    def unmount(self, member: Member) -> Path:
        """Returns where the volume's data is now."""
        self.declare([member], "lost-data")
        return damage.move_away(member.data, "volume")

    # Disks

    def fill_disk(self, member: Member, may_alarm: bool = True) -> None:
        """Without `may_alarm`, the others must not log that no majority has space."""
        self.declare([member], "full-disk")
        self.declare(self.cluster.members if may_alarm else [], "full-peer")
        self.cluster.small_disks[member.data].fill()

    def free_disk(self, *members: Member) -> None:
        for member in members:
            self.cluster.small_disks[member.data].free()

    def cut_power(self, *members: Member, loses_all: bool = False) -> list[list[int]]:
        """The members stay down. Returns what has survived on each disk."""
        self.declare(members, "power-cut")
        disks = [self.cluster.forgetful_disks[member.data] for member in members]
        for disk in disks:
            disk.power_off()
        for member in members:
            member.kill()
            member.judge.recovered()
        return [disk.power_on(loses_all) for disk in disks]

    def fail_call(self, member: Member, files: list[str], call: str, error: str, when: int) -> tuple[str, list[str]]:
        """Fails one system call, and waits for the member's exit. Returns that call, and the later ones on these files."""
        self.declare([member], "disk-error")
        paths, trace = [member.data / file for file in files], self.run.dir / f"{member.name}.trace"
        with Injection(member.process.pid, paths, f"{call}:error={error}:when={when}", trace) as injection:
            wait_for(f"a {call} of {member.name} to fail", injection.injected)
            member.wait_for_end()
        member.kill()
        member.judge.recovered()
        return injection.after()

    @contextmanager
    def lost_syncs(self) -> Iterator[None]:
        """Within the block, all members' syncs report success and do nothing. Then the power fails."""
        members = self.cluster.members
        with ExitStack() as stack:
            for member in members:
                trace = self.run.dir / f"{member.name}.trace"
                injection = stack.enter_context(Injection(member.process.pid, [], "fdatasync,fsync:retval=0", trace))
                wait_for(f"a sync of {member.name}", injection.injected)
            yield
            lost = sum(counts[1] for counts in self.cut_power(*members, loses_all=True))
        self.declare(members, "lost-syncs")
        self.run.note(f"{lost} sectors were forgotten")
