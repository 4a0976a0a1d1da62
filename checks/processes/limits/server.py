"""The server under load, and what Linux reports about it."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from checks.support.harness import Cluster, free_port
from checks.processes.disks import SmallDisk


class Server(Cluster):
    """A cluster of one, with every port. Without a memory limit, `binary` is etcd."""

    grace_seconds = 0

    def __init__(self, binary: str, limit_mib: int | None, flags: Sequence[str] = (), fault: str = "") -> None:
        self.is_etcd = limit_mib is None
        self.ports = {name: free_port() for name in (["metrics"] if self.is_etcd else ["metrics", "consul", "zookeeper"])}
        urls = [f"--listen-{name}-urls={'tcp' if name == 'zookeeper' else 'http'}://127.0.0.1:{port}" for name, port in self.ports.items()]
        command = [binary] if self.is_etcd else [binary, "serve", f"--memory-limit={limit_mib}MiB"]
        super().__init__("limits", command, flags=[*urls, "--bcrypt-cost=4", *flags], size=1)
        self.ports["client"] = int(self.endpoints[0].rpartition(":")[2])
        (self.only,) = self.members
        if fault:
            self.only.judge.explain(fault)
        if fault == "full-disk":
            disk = Path(self.dir, "disk")
            disk.mkdir()
            self.disk = self.cleanup.enter_context(SmallDisk(disk, 4096))
            self.only.set_flag("--data-dir", f"{disk}/data")

    @property
    def proc(self) -> Path:
        return Path(f"/proc/{self.only.process.pid}")

    def peak_mib(self) -> int:
        """The peak resident memory since the last reset, or 0 if the process has exited."""
        with suppress(OSError, IndexError):
            return int((self.proc / "status").read_text().split("VmHWM:")[1].split()[0]) >> 10
        return 0

    def reset_peak(self) -> None:
        (self.proc / "clear_refs").write_text("5")

    def is_busy(self) -> bool:
        """Whether a thread is running, or is waiting for a core or the disk."""
        with suppress(OSError):
            return any(stat.read_text().rpartition(") ")[2][0] in "RD" for stat in self.proc.glob("task/*/stat"))
        return True
