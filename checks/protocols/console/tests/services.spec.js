// The Services page, with services that are registered through Consul's API.

import { PASSWORD } from "../support/cluster.js";
import { expect, link, open, region, test } from "../support/fixtures.js";

const MARKUP = "<img src=x onerror=alert(1)>é&";

/** The IDs to deregister, because the tests share a cluster. */
const registered = [];

async function agent(cluster, path, body) {
  const request = { method: "PUT", headers: { "X-Consul-Token": `root:${PASSWORD}` }, body: JSON.stringify(body) };
  await expect(async () => {
    const response = await fetch(`${cluster.members[0].consulUrl}/v1/agent/${path}`, request);
    expect(response.status, await response.text()).toBe(200);
  }).toPass({ timeout: 60_000 });
}

async function register(cluster, Name, ID, Tags = []) {
  const Check = { CheckID: ID, TTL: "1h", Status: "passing" };
  await agent(cluster, "service/register", { Name, ID, Tags, Address: "127.0.0.1", Port: 8080, Check });
  registered.push(ID);
}

const update = (cluster, id, Status, Output) =>
  agent(cluster, `check/update/${encodeURIComponent(id)}`, { Status, Output });

const instanceIds = (page) => page.getByRole("listitem").getByRole("heading");

test.afterEach(async ({ cluster }) => {
  await cluster.restartAll();
  await Promise.all(registered.splice(0).map((id) => agent(cluster, `service/deregister/${encodeURIComponent(id)}`)));
});

test("services can be filtered and selected, follow their checks, and stay text", async ({ page, cluster }) => {
  await open(page, cluster.members[1], "services");
  const services = region(page, "Services");
  await expect(services).toContainText("No services");
  for (const id of ["web-1", "web-2", "web-3"]) await register(cluster, "web", id, ["v2"]);
  await register(cluster, MARKUP, MARKUP, [MARKUP, "long".repeat(30)]);
  await update(cluster, MARKUP, "critical", `${MARKUP}\u202e`);
  await update(cluster, "web-2", "warning", "slow response\n".repeat(50));
  await expect(instanceIds(page)).toHaveText([MARKUP, "web-2", "web-1", "web-3"]);
  await expect(services.getByRole("row", { name: "web" }).getByRole("cell")).toHaveText(["web", "2", "1", "0"]);
  await expect(page.getByRole("listitem").last()).toContainText(/Passing.*v2.*web at 127\.0\.0\.1:8080 on node \S/);

  await page.setViewportSize({ width: 390, height: 600 });
  await link(services, MARKUP).click();
  await page.reload();
  await expect(instanceIds(page)).toHaveText([MARKUP]);
  await expect(page.getByLabel(`Output of ${MARKUP}`)).toHaveText(`${MARKUP}\\u{202e}`);
  await expect(page.locator("main img")).toHaveCount(0);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBe(390);

  await page.keyboard.type("/WEx");
  await expect(services).toContainText("No matching services");
  await page.keyboard.press("Backspace");
  await expect(services.getByRole("link")).toHaveText(["web"]);
  await link(services, "web").click();
  await expect(page).toHaveURL(/#\/services\?name=web$/);

  // The output that the user is reading survives a change of order.
  const output = page.getByLabel("Output of web-2");
  await output.focus();
  await output.evaluate((element) => (element.scrollTop = 100));
  await update(cluster, "web-3", "critical", "connection refused");
  await expect(instanceIds(page)).toHaveText(["web-3", "web-2", "web-1"]);
  await update(cluster, "web-3", "critical", "timed out");
  await expect(page.getByLabel("Output of web-3")).toHaveText("timed out");
  await expect(output).toBeFocused();
  await expect(output).toBeInViewport();
  await expect(output).toHaveJSProperty("scrollTop", 100);
});

test("a restricted user sees only permitted services", async ({ page, cluster }) => {
  await cluster.addUser("sam", { "_service/team/": "READ" });
  await register(cluster, "team/api", "api-1");
  await register(cluster, "secret", "secret-1");
  await open(page, cluster.members[0], "services?name=secret", "sam");
  await expect(region(page, "Instances of secret")).toContainText("You do not have access");
  await expect(region(page, "Services").getByRole("link")).toHaveText(["team/api"]);
  await link(page, "All services").click();
  await expect(instanceIds(page)).toHaveText(["api-1"]);
});

test("truncated and stale lists of instances are marked", async ({ page, cluster }) => {
  await Promise.all(Array.from({ length: 101 }, (_, k) => register(cluster, "worker", `worker-${k}`)));
  await open(page, cluster.members[0], "services");
  await expect(region(page, "Instances")).toContainText("Only the first 100 instances");
  await link(page, "worker").click();
  await expect(instanceIds(page)).toHaveCount(101);
  for (const member of cluster.members.slice(1)) await cluster.kill(member);
  await expect(region(page, "Instances of worker")).toContainText("No leader has confirmed this data");
});
