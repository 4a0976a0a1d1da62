// The keys of Consul's clients, in a tree of their own.

import { button, expect, link, region, test } from "../support/fixtures.js";
import { freeBasePort } from "../support/processes.js";

test("Consul's keys and sessions can be inspected, edited and ended", async ({ page, processes }) => {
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
  await page.goto(`${client}/ui/#/keys`);

  const put = async (path, body) => (await fetch(`${consul}/v1/${path}`, { method: "PUT", body })).json();
  const { ID } = await put("session/create", "{}");
  expect(await put(`kv/app/lock?acquire=${ID}`, "primary")).toBe(true);
  await link(page, /^Consul$/).click();
  await link(region(page, "Keys"), "app/").click();
  await expect(region(page, "History")).toContainText("consul:app/lock");
  await expect(button(page, /New key|Delete/)).toHaveCount(0);
  await link(region(page, "Keys"), "lock").click();
  await expect(region(page, "Key").getByLabel("Value")).toHaveText("primary");
  await expect(region(page, "Key")).toContainText(ID);
  await button(page, "Edit").click();
  await page.getByRole("dialog").getByRole("textbox").fill("edited");
  await button(page, "Save").click();
  await expect(region(page, "Key").getByLabel("Value")).toHaveText("edited");
  const entry = async () => (await (await fetch(`${consul}/v1/kv/app/lock`)).json())[0];
  expect(await entry()).toMatchObject({ Value: btoa("edited"), Session: ID });

  await link(page, /^etcd$/).click();
  await expect(button(page, "New key")).toBeVisible();
  await page.goto(`${client}/ui/#/activity?tab=leases`);
  await expect(page.getByText("A Consul session")).toBeVisible();
  await link(page, "Locks").click();
  await button(page, "End session…").click();
  await button(page.getByRole("dialog"), "End session").click();
  await expect(page.getByText("No locks")).toBeVisible();
  expect((await entry()).Session).toBeUndefined();
});
