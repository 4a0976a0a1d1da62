// Starts `quorate` processes on free loopback ports, and ends them. A member's exit, panic, repair or logged error fails
// the run unless a declared fault explains it.

import { execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { appendFileSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

/** Below the ephemeral range, so that no outgoing connection takes the port of a member that is down. */
const [FIRST_PORT, LAST_BASE_PORT] = [7000, 7790];
const MAX_OUTPUT = 64 * 1024;
const reserved = new Set();

function isFree(port) {
  return new Promise((resolve) => {
    const server = createServer().once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}

/** A port such that the ports at all these offsets from it are free. */
export async function freeBasePort(offsets) {
  for (let attempt = 0; attempt < 200; attempt++) {
    const base = randomInt(FIRST_PORT, LAST_BASE_PORT);
    const ports = offsets.map((offset) => base + offset);
    if (ports.some((port) => reserved.has(port)) || (await Promise.all(ports.map(isFree))).includes(false)) continue;
    ports.forEach((port) => reserved.add(port));
    return base;
  }
  throw new Error("there are no free ports");
}

export class Processes {
  directory = mkdtempSync(join(tmpdir(), "quorate-console-"));
  started = [];
  /** The members' logs, and their unexplained exits. */
  memberLogs = new Set();
  exits = [];
  /** For the demo's members, by name: the faults of `checks/support/harness/symptoms.txt` that the test injects. */
  demoFaults = {};

  /** The result has the end of the process's output, the promise `exited`, and `stop(signal)`. */
  start(...args) {
    // The user's own settings must not point a test at another cluster.
    const child = spawn(process.env.QUORATE, args, { env: { PATH: process.env.PATH }, cwd: this.directory });
    const exited = once(child, "close");
    const running = {
      command: args.join(" "),
      output: "",
      exited,
      async stop(signal) {
        child.kill(signal);
        await exited;
      },
    };
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (data) => (running.output = (running.output + data).slice(-MAX_OUTPUT)));
    }
    if (args[0] === "serve") {
      const log = join(this.directory, `${args.find((arg) => arg.startsWith("--name="))?.split("=")[1] ?? "default"}.log`);
      child.stderr.on("data", (data) => {
        appendFileSync(log, data);
        this.memberLogs.add(log);
      });
      child.on("exit", (code, signal) => child.killed || this.exits.push(`${running.command}: ${code ?? signal}`));
    }
    this.started.push(running);
    return running;
  }

  logs() {
    return this.started.map(({ command, output }) => `$ quorate ${command}\n${output}`).join("\n");
  }

  async close() {
    // The demo needs SIGTERM to end its members.
    await Promise.all(this.started.map((each) => each.stop(each.command.startsWith("demo") ? "SIGTERM" : "SIGKILL")));
    try {
      this.judge();
    } finally {
      rmSync(this.directory, { recursive: true, force: true });
    }
  }

  judge() {
    const logs = [...this.memberLogs];
    const demo = this.started.find(({ command }) => command.startsWith("demo"));
    if (demo) {
      for (const file of readdirSync(join(this.directory, "demo")).filter((name) => name.endsWith(".log"))) {
        logs.push(`${join(this.directory, "demo", file)}=${this.demoFaults[file.slice(0, -".log".length)] ?? ""}`);
      }
      // Its members' exits show only in its output.
      for (const [state, name, how] of demo.output.matchAll(/(\w+) down \((.*?)\)/g)) {
        if (how !== "killed by signal 9" || !this.demoFaults[name]?.includes("killed")) this.exits.push(state);
      }
    }
    execFileSync("python3", ["-m", "checks.support.harness", ...logs], { cwd: new URL("../../../..", import.meta.url) });
    if (this.exits.length > 0) throw new Error(`no injected fault explains these exits: ${this.exits.join("; ")}`);
  }
}
