// The views of the cluster, in health and after failures.

import { base64, PASSWORD } from "../support/cluster.js";
import { button, dialog, expect, link, open, region, test } from "../support/fixtures.js";

const memberRow = (page, { name }) => region(page, "Members").getByRole("row").filter({ hasText: name });

test("leadership is transferred, and the page follows the death of the leader and of its own server", async ({
  page,
  cluster,
}) => {
  const first = await cluster.leader();
  const [server, next] = cluster.members.filter((member) => member !== first);
  await open(page, server, "overview");
  await expect(region(page, "Doctor's findings")).toContainText("passed");
  await expect(async () => {
    await page.keyboard.press("Escape");
    const transfer = button(page, `Make ${next.name} the leader`);
    if (await transfer.isVisible()) {
      await transfer.click({ timeout: 10_000 });
      await button(page, "Transfer leadership").click();
    }
    await expect(memberRow(page, next).getByText("Leader", { exact: true })).toBeVisible({ timeout: 15_000 });
  }).toPass({ timeout: 120_000 });

  await cluster.kill(next);
  await expect(memberRow(page, next)).toContainText("Unreachable");
  await expect(region(page, "Members").getByText("Leader", { exact: true })).toHaveCount(1);
  await expect(region(page, "Repairs").getByRole("row").filter({ hasText: next.name })).toContainText("No report");
  await expect(region(page, "Repairs").getByText("Healthy", { exact: true })).toHaveCount(2);
  await expect(region(page, "Events")).toContainText(`Not included: ${next.name}`);
  await expect(region(page, "Doctor's findings")).toContainText(next.name);

  await cluster.kill(server);
  await expect(page.getByRole("alert")).toContainText(`No response from ${server.name}`);
  await expect(link(page.getByRole("alert"), first.name)).toHaveAttribute("href", `${first.url}/ui/#/overview`);
  await expect(memberRow(page, first)).toBeVisible();
  await cluster.restartAll();
  // A restarted member may have forgotten the token.
  await expect(
    page.getByText("3 of 3 members up").or(page.getByRole("dialog", { name: "Log in again" })),
  ).toBeVisible();
});

test("without a quorum, an earlier login reads keys, and a new one only diagnostics", async ({
  page,
  browser,
  cluster,
}) => {
  await cluster.put(["/minority/key", "kept"]);
  const [server, ...others] = cluster.members;
  // The login also makes sure that this member has applied the write.
  await open(page, server, "overview");
  await Promise.all(others.map((member) => cluster.kill(member)));
  await expect.poll(async () => (await cluster.etcd("maintenance/status", {})).leader ?? "0").toBe("0");
  await page.goto(`${server.url}/ui/#/keys?key=/minority/key`);
  await expect(region(page, "Key")).toContainText("may be out of date");
  await expect(region(page, "Key").getByLabel("Value")).toHaveText("kept");
  await button(page, "Edit").click();
  await page.getByRole("dialog").getByLabel("Value").fill("later");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog")).toContainText("Saving again is safe");

  const other = await browser.newPage();
  await open(other, server, "overview");
  await expect(other.getByRole("alert")).toContainText("No quorum");
  await expect(region(other, "Doctor's findings")).toContainText("critical");
  await other.goto(`${server.url}/ui/#/keys?key=/minority/key`);
  await expect(other.getByRole("main")).toContainText("permits only diagnostics");
  await expect(other.getByRole("main")).not.toContainText("kept");

  await cluster.restartAll();
  await button(page, "Save").click();
  await expect.poll(() => cluster.text("/minority/key")).toBe("later");
  await expect(page.getByRole("alert")).toHaveCount(0);
  await other.reload();
  await dialog(other, "Log in again").getByLabel("Password").fill(PASSWORD);
  await button(other, "Log in").click();
  await expect(region(other, "Key").getByLabel("Value")).toHaveText("later");
  await other.close();
});

test("a write whose response is lost is reported as unknown, and can be repeated", async ({ page, cluster }) => {
  await cluster.put(["/lost/key", "old"]);
  await open(page, cluster.members[0], "keys?key=/lost/key");
  await page.route("**/keys/put", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button(page, "Edit").click();
  await page.getByRole("dialog").getByLabel("Value").fill("new");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog")).toContainText("The outcome is unknown");
  await button(page, "Save").click();
  await expect(page.getByRole("dialog")).toHaveCount(0);
  const { kvs } = await cluster.etcd("kv/range", { key: base64("/lost/key") });
  expect(kvs).toMatchObject([{ value: base64("new"), version: "2" }]);
});

test("activity shows requests, watchers, leases and locks, and backups show their range", async ({ page, cluster }) => {
  for (const id of [0xa1, 0xb2]) {
    await cluster.etcd("lease/grant", { ID: id, TTL: 3600 });
    await cluster.put([`/locks/deploy/${id.toString(16)}`, "", id]);
  }
  const { url } = cluster.members[1];
  // This renews the token if the member has forgotten it.
  await cluster.etcd("kv/range", { key: base64("/") }, cluster.members[1]);
  const body = JSON.stringify({ create_request: { key: base64("/watched/"), range_end: base64("/watched0") } });
  const watch = await fetch(`${url}/v3/watch`, { method: "POST", headers: { Authorization: cluster.token }, body });

  await open(page, cluster.members[0], "activity");
  await expect(async () => {
    await cluster.put(...Array.from({ length: 20 }, (_, index) => [`/busy/${index}`, "x"]));
    await expect(region(page, "Busiest prefixes")).toContainText("/busy/", { timeout: 200 });
  }).toPass({ timeout: 60_000, intervals: [50] });
  await expect(async () => {
    const put = JSON.stringify({ key: base64("/denied/a") });
    await fetch(`${url}/v3/kv/put`, { method: "POST", body: put }).then((response) => response.text());
    await expect(region(page, "Failed requests")).toContainText("user name is empty", { timeout: 200 });
  }).toPass({ timeout: 60_000, intervals: [50] });
  await link(page, "Watchers").click();
  await expect(region(page, "Watching clients")).toContainText("root at 127.0.0.1");
  await expect(region(page, "Watchers").getByRole("row", { name: "prefix /watched/" })).toContainText("via n2");
  await watch.body.cancel();
  await link(page, "Leases").click();
  await expect(region(page, "Leases")).toContainText("/locks/deploy/a1");
  await link(page, "Locks").click();
  await expect(page.getByRole("row", { name: "Holder" })).toContainText("a1");
  await expect(page.getByRole("row", { name: "Waiter 1" })).toContainText("b2");

  await link(page, "Backups").click();
  await expect(page.locator("dt:text-is('Encryption key') + dd")).toHaveText("None");
  await expect(async () => {
    await page.reload();
    await expect(page.getByText("Restorable from").first()).toBeVisible({ timeout: 5000 });
  }).toPass({ timeout: 120_000 });
});
