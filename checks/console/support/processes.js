// Starts `quorate` processes on free loopback ports, and ends them.

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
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

  /** The result has the end of the process's output, the promise `exited`, and `stop(signal)`. */
  start(...args) {
    // The user's own settings must not point a test at another cluster.
    const child = spawn(process.env.QUORATE, args, { env: { PATH: process.env.PATH }, cwd: this.directory });
    const exited = once(child, "exit");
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
    this.started.push(running);
    return running;
  }

  logs() {
    return this.started.map(({ command, output }) => `$ quorate ${command}\n${output}`).join("\n");
  }

  async close() {
    // The demo needs SIGTERM to end its members.
    await Promise.all(this.started.map((each) => each.stop(each.command.startsWith("demo") ? "SIGTERM" : "SIGKILL")));
    rmSync(this.directory, { recursive: true, force: true });
  }
}
