// The demo's controls, the Raft page during an election and a log repair, and the repair of damaged members.

import { readFileSync } from "node:fs";
import { join } from "node:path";

import { button, expect, printedAddress, region, test } from "../support/fixtures.js";
import { freeBasePort } from "../support/processes.js";

test("an isolated leader's entries are shown in conflict and then repaired", async ({ page, processes }) => {
  const base = await freeBasePort([0, 1, 2, 100, 101, 200, 201]);
  const demo = processes.start("demo", `--base-port=${base}`, "--data-dir=demo", "--restart-after=3600");
  await page.goto(`${await printedAddress(demo)}#/raft`);
  const log = (name) => page.getByRole("group", { name: `Log of ${name}` });
  const controls = (name) => region(page, "Demo controls").getByRole("group", { name });
  const leaders = page
    .getByRole("group", { name: /^Log of/ })
    .filter({ has: page.getByText("Leader", { exact: true }) });
  await expect(leaders).toHaveCount(1);
  // The load's first write fails if it meets an election.
  await expect(async () => {
    const start = button(page, "Start write load");
    if (await start.isVisible()) await start.click({ timeout: 5000 });
    await expect(button(page, "Stop write load")).toBeVisible({ timeout: 10_000 });
  }).toPass({ timeout: 120_000 });

  // On a busy machine, the leader may change or get no write before it steps down. Then the next one is isolated.
  let name;
  await expect(async () => {
    if (name) await button(page, `Reconnect ${name}`).click();
    await expect(page.getByText("Isolated", { exact: true })).toHaveCount(0);
    name = await leaders.first().locator("strong").textContent();
    await button(page, `Isolate ${name}`).click();
    await expect(log(name)).toContainText("The leader will overwrite", { timeout: 20_000 });
  }).toPass({ timeout: 180_000 });
  await expect(log(name).locator(".cell.conflict").first()).toBeVisible();
  await expect(region(page, "Elections").getByText("became leader").nth(1)).toBeVisible();
  await button(page, `Reconnect ${name}`).click();
  await expect(region(page, "Replicated log")).toContainText(`Log repaired. ${name} discarded`);
  await expect(log(name).locator(".cell.conflict")).toHaveCount(0);
  await button(page, "Stop write load").click();

  await button(page, "Pause n2").click();
  await expect(log("n2")).toContainText("Paused");
  await button(page, "Resume n2").click();
  await expect(controls("n2")).toContainText("running");
  processes.demoFaults = { n1: ["killed"], n2: ["killed"], n3: ["killed"] };
  await button(page, "Kill n1").click();
  await expect(log("n1")).toContainText("Down");
  await expect(page.getByText("2 of 3 members up")).toBeVisible();
  await button(page, "Restart n1").click();
  await expect(page.getByText("3 of 3 members up")).toBeVisible();

  for (const member of ["n1", "n2", "n3"]) await button(page, `Kill ${member}`).click();
  await expect(page.getByRole("alert")).toContainText("No response from any member");
  await page.reload();
  await button(page, "Restart n2").click();
  await expect(page.getByRole("alert")).toContainText("No quorum");
});

test("corrupt and wiped members repair themselves, and a majority is not damaged", async ({ page, processes }) => {
  const base = await freeBasePort([0, 1, 2, 100, 101, 200, 201]);
  const demo = processes.start("demo", `--base-port=${base}`, "--data-dir=demo", "--restart-after=3600");
  await page.goto(`${await printedAddress(demo)}#/overview`);
  const repairs = region(page, "Repairs");
  const healthy = repairs.getByText("Healthy", { exact: true });
  const controls = (name) => region(page, "Demo controls").getByRole("group", { name });
  const idOf = (name) => /"member": "(\w+)"/.exec(readFileSync(join(processes.directory, "demo", name, "identity")))[1];
  const etcd = async (port, path, request) => {
    const response = await fetch(`http://127.0.0.1:${port}/v3/${path}`, { method: "POST", body: JSON.stringify(request) });
    return response.json();
  };
  const pair = { key: btoa("kept"), value: btoa("safe") };
  const expectKept = (port) =>
    expect.poll(async () => (await etcd(port, "kv/range", { key: pair.key })).kvs?.[0].value).toBe(pair.value);
  await expect(healthy).toHaveCount(3);
  await expect(async () => expect(await etcd(base, "kv/put", pair)).toHaveProperty("header")).toPass({ timeout: 60_000 });
  await expectKept(base + 100);
  await expectKept(base + 200);
  const [firstId, secondId] = [idOf("n1"), idOf("n2")];

  processes.demoFaults = { n1: ["corrupt-store"], n2: ["killed", "lost-data"] };
  // While n1 is paused, it cannot repair itself.
  await button(page, "Pause n1").click();
  await button(page, "Corrupt n1").click();
  await expect(controls("n1")).toContainText("Corrupted");
  await expect(button(page, "Wipe disk n1")).toBeDisabled();
  await button(page, "Wipe disk n2").click();
  await expect(page.getByText("A repair of n2 needs 2 other members")).toBeVisible();
  await button(page, "Resume n1").click();
  await expect(repairs).toContainText("n1 repaired its store");
  await expect(button(page, "Corrupt n1")).toBeEnabled();
  await expectKept(base);
  expect([idOf("n1"), idOf("n2")]).toEqual([firstId, secondId]);

  await expect(healthy).toHaveCount(3);
  await button(page, "Wipe disk n2").click();
  await expect(repairs).toContainText("n2 rejoined with a new ID");
  await expectKept(base + 100);
  expect(idOf("n2")).not.toBe(secondId);
  await expect(page.getByText("3 of 3 members up")).toBeVisible();

  await button(page, "Scrub now").click();
  await expect(repairs).toContainText("on 3 members. It found no damage");
});
