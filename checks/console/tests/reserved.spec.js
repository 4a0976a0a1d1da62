// The keys of Consul's clients, which the console shows but cannot change.

import { button, expect, link, region, test } from "../support/fixtures.js";
import { freeBasePort } from "../support/processes.js";

test("Consul's keys and sessions are shown without controls that write", async ({ page, processes }) => {
  const base = await freeBasePort([0, 1, 2]);
  const [client, peer, consul] = [0, 1, 2].map((offset) => `http://127.0.0.1:${base + offset}`);
  processes.start(
    "serve",
    "--name=n1",
    "--data-dir=n1",
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
    `--listen-peer-urls=${peer}`,
    `--initial-cluster=n1=${peer}`,
    `--listen-consul-urls=${consul}`,
  );
  const isReady = async () => expect((await fetch(`${consul}/v1/kv/app/lock`)).status).toBe(404);
  await expect(isReady).toPass({ timeout: 120_000 });
  const writes = button(page, /New key|Delete|Revert|Edit/);
  await page.goto(`${client}/ui/#/keys?prefix=__quorate/consul/kv/app/`);
  // Nothing is reserved before the first write.
  await expect(writes).toHaveCount(3);

  const put = async (path, body) => (await fetch(`${consul}/v1/${path}`, { method: "PUT", body })).json();
  const { ID } = await put("session/create", "{}");
  expect(await put(`kv/app/lock?acquire=${ID}`, "primary")).toBe(true);
  await page.reload();
  await expect(region(page, "Folder")).toContainText("Read-only");
  await expect(region(page, "History")).toContainText("__quorate/consul/kv/app/lock");
  await expect(writes).toHaveCount(0);
  await link(region(page, "Keys"), "lock").click();
  await expect(region(page, "Key").getByLabel("Value")).toContainText("primary");
  await expect(writes).toHaveCount(0);

  await link(page, "All keys").click();
  await expect(button(page, "New key")).toBeVisible();
  await page.goto(`${client}/ui/#/activity?tab=leases`);
  await expect(page.getByText("A Consul session")).toBeVisible();
});
