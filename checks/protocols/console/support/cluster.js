// A three-member cluster with authentication and a backup. Tests prepare and check its data through etcd's JSON
// gateway, independently of the calls that the console makes.

import { join } from "node:path";

import { expect } from "@playwright/test";

import { freeBasePort, Processes } from "./processes.js";

export const PASSWORD = "correct horse";

export const base64 = (bytes) => Buffer.from(bytes).toString("base64");

export class Cluster {
  processes = new Processes();
  members = [];
  token = null;

  async start() {
    const base = await freeBasePort([0, 1, 2, 3, 4, 5, 6, 7, 8]);
    const url = (offset) => `http://127.0.0.1:${base + offset}`;
    this.members = [0, 1, 2].map((k) => ({
      name: `n${k + 1}`,
      url: url(2 * k),
      peerUrl: url(2 * k + 1),
      consulUrl: url(6 + k),
      running: null,
    }));
    await this.restartAll();
    await this.addUser("root", null);
    await this.etcd("auth/enable", {});
    this.token = "";
  }

  /** Starts the members that are down, and waits until all have a leader. */
  async restartAll() {
    const initial = this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(",");
    for (const member of this.members) {
      member.running ??= this.processes.start(
        "serve",
        `--name=${member.name}`,
        `--data-dir=${member.name}`,
        `--listen-client-urls=${member.url}`,
        `--advertise-client-urls=${member.url}`,
        `--listen-peer-urls=${member.peerUrl}`,
        `--listen-consul-urls=${member.consulUrl}`,
        `--initial-cluster=${initial}`,
        `--backup-to=${join(this.processes.directory, "backup")}`,
        "--bcrypt-cost=4",
        // A busy machine should not cause elections, during which a write in the browser would fail.
        "--election-timeout=5000",
      );
    }
    for (const { url } of this.members) {
      await expect(async () => expect((await fetch(`${url}/health`)).status).toBe(200)).toPass({ timeout: 120_000 });
    }
  }

  async kill(member) {
    await member.running.stop("SIGKILL");
    member.running = null;
  }

  async leader() {
    let leader;
    await expect(async () => {
      for (const member of this.members.filter(({ running }) => running)) {
        const status = await this.etcd("maintenance/status", {}, member);
        if (status.leader === status.header.member_id) leader = member;
      }
      expect(leader).toBeDefined();
    }).toPass({ timeout: 120_000 });
    return leader;
  }

  /** Calls the gateway as root. It repeats the call after an election, so the call should be idempotent. */
  async etcd(path, request, member = this.members.find(({ running }) => running)) {
    const post = async (name, body, token) => {
      const headers = token ? { Authorization: token } : {};
      const response = await fetch(`${member.url}/v3/${name}`, { method: "POST", headers, body: JSON.stringify(body) });
      return response.json();
    };
    let result;
    await expect(async () => {
      if (this.token === "")
        this.token = (await post("auth/authenticate", { name: "root", password: PASSWORD })).token ?? "";
      result = await post(path, request, this.token);
      if (result.code !== undefined && !/already exists/.test(result.message)) {
        this.token &&= "";
        throw new Error(`${path}: ${result.message}`);
      }
    }).toPass({ timeout: 60_000 });
    return result;
  }

  /** Adds a user with a role of the same name. `grants` maps prefixes that end with a slash to permission types. */
  async addUser(name, grants) {
    await this.etcd("auth/user/add", { name, password: PASSWORD });
    await this.etcd("auth/role/add", { name });
    await this.etcd("auth/user/grant", { user: name, role: name });
    for (const [prefix, permType] of Object.entries(grants ?? {})) {
      const perm = { permType, key: base64(prefix), range_end: base64(`${prefix.slice(0, -1)}0`) };
      await this.etcd("auth/role/grant", { name, perm });
    }
  }

  /** Writes pairs of keys and values in one transaction, and returns its revision. */
  async put(...pairs) {
    const success = pairs.map(([key, value, lease]) => ({
      request_put: { key: base64(key), value: base64(value), lease },
    }));
    return Number((await this.etcd("kv/txn", { success })).header.revision);
  }

  /** The value as a `Buffer`, or null. */
  async get(key) {
    const { kvs } = await this.etcd("kv/range", { key: base64(key) });
    return kvs?.length ? Buffer.from(kvs[0].value ?? "", "base64") : null;
  }

  async text(key) {
    return (await this.get(key))?.toString() ?? null;
  }
}
