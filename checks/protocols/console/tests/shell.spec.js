// What stays the same as the user moves around: the cluster's name and health, times, the position and the login.

import { PASSWORD } from "../support/cluster.js";
import { button, dialog, expect, link, open, region, test } from "../support/fixtures.js";

test.use({ timezoneId: "Pacific/Marquesas" });

test("the root path leads to the console, which shows the cluster's name", async ({ page, cluster }) => {
  await page.goto(cluster.members[0].url);
  await expect(page).toHaveURL(/\/ui\/$/);
  const named = page.waitForResponse("**/cluster/name");
  await open(page, cluster.members[0], "keys");
  const { name } = await (await named).json();
  await expect(page.getByTitle("Cluster", { exact: true })).toHaveText(name);
  await expect(page).toHaveTitle(`Keys · ${name} · Quorate`);
});

test("times have their offset, and a revert accepts them", async ({ page, cluster }) => {
  await cluster.put(["/zone/key", ""]);
  await open(page, cluster.members[0], "keys?prefix=/zone/");
  await expect(page.getByText("Times in UTC-09:30")).toBeVisible();
  const time = region(page, "History").locator("time");
  await expect(time).toHaveText(/^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d -09:30$/);
  const [text, exact] = [await time.textContent(), Date.parse(await time.getAttribute("datetime"))];
  await button(page, "Revert to…").click();
  await page.getByLabel("Revision or local time").fill(text);
  const [request] = await Promise.all([page.waitForRequest("**/revert/preview"), button(page, "Preview").click()]);
  expect(request.postDataJSON().to_time).toBe(exact - (exact % 1000));
});

test("opening a key or a folder keeps the scroll position and the focus", async ({ page, cluster }) => {
  const pairs = Array.from({ length: 45 }, (_, index) => [`/scroll/${index + 10}`, "x"]);
  await cluster.put(...pairs, ["/scroll/sub/inner", ""]);
  await open(page, cluster.members[0], "keys?prefix=/scroll/");
  const row = (name) => link(region(page, "Keys"), name);
  const position = () => page.evaluate(() => scrollY);
  await row("sub/").focus();
  const top = await position();
  expect(top).toBeGreaterThan(0);
  await row("54").press("Enter");
  await expect(region(page, "Key").getByLabel("Value")).toBeInViewport();
  await expect(row("54")).toBeFocused();
  expect(await position()).toBe(top);
  await page.getByLabel("Close the key").press("Enter");
  await expect(row("54")).toBeFocused();

  for (const leave of [() => page.keyboard.press("u"), () => page.goBack()]) {
    await row("sub/").press("Enter");
    await expect(row("inner")).toBeFocused();
    await leave();
    await expect(row("sub/")).toBeFocused();
    expect(await position()).toBe(top);
  }
});

test("tabs share the login and the logout", async ({ page, context, cluster }) => {
  await cluster.addUser("carol", { "/carol/": "READWRITE" });
  const address = `${cluster.members[0].url}/ui/#/keys`;
  const [early, late] = [await context.newPage(), await context.newPage()];
  await early.goto(address);
  await expect(button(early, "Log in")).toBeVisible();
  await open(page, cluster.members[0], "keys", "carol");
  await late.goto(address);
  for (const tab of [page, early, late]) await expect(region(tab, "Keys")).toContainText("No keys here");
  expect(await page.evaluate(() => localStorage.length)).toBe(0);

  await cluster.etcd("auth/user/changepw", { name: "carol", password: PASSWORD });
  await cluster.put(["/carol/wake", ""]);
  await expect(dialog(late, "Log in again")).toBeVisible();
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Log in").click();
  for (const tab of [early, late]) await expect(link(region(tab, "Keys"), "/carol/")).toBeVisible();

  // This tab still has the token, and misses the message about the logout.
  await early.goto("about:blank");
  await button(late, "Log out").click();
  await expect(button(page, "Log in")).toBeVisible();
  await early.goto(address);
  for (const tab of [page, early, late]) {
    await expect(button(tab, "Log in")).toBeVisible();
    expect(await tab.evaluate(() => sessionStorage.length)).toBe(0);
  }
});

test("the health is not green during a repair", async ({ page, cluster }) => {
  // A real repair can end between two polls, so the report is altered.
  let state = "rebuilding";
  await page.route("**/v1/repairs", async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, body: (await response.text()).replace('"healthy"', `"${state}"`) });
  });
  await open(page, cluster.members[0], "keys");
  await expect(page.getByText("1 member in repair")).toBeVisible();
  await expect(page.locator(".connection .dot")).toHaveClass(/warning/);
  await link(page, "Overview").click();
  await expect(page.locator(".health.warning")).toContainText("n1 is being repaired");
  state = "healthy";
  await expect(page.locator(".health.ok")).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("kept data and conflicting histories are shown", async ({ page, cluster }) => {
  let extra = { kept: [{ path: "/data/quorate-kept-1", bytes: 1 << 20 }] };
  await page.route("**/v1/repairs", async (route) => {
    const response = await route.fetch();
    const json = await response.json();
    await route.fulfill({ response, json: { ...json, members: json.members.map((it) => ({ ...it, ...extra })) } });
  });
  await open(page, cluster.members[0], "keys");
  await link(page, "Overview").click();
  await expect(page.locator(".health.warning")).toContainText("displaced data in /data/quorate-kept-1");
  await expect(page.getByText("quorate diff").first()).toBeVisible();
  extra = { conflicts: [{ member: "7", name: "n7", kind: "forked" }] };
  await expect(page.locator(".health.critical")).toContainText("n7 has committed entries that the cluster lacks");
  extra = {};
  await expect(page.locator(".health.ok")).toBeVisible();
  await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("a slow repair report does not delay the cluster status", async ({ page, cluster }) => {
  const pending = [];
  await page.route("**/v1/repairs", (route) => pending.push(route));
  const nextRequest = () => expect.poll(() => pending.length).toBe(1);
  const status = page.locator(".connection");
  await page.clock.install();
  await open(page, cluster.members[0], "keys");
  await expect(status).toContainText(/members? up/);
  expect(await status.locator(".dot").getAttribute("class")).toContain("neutral");
  await page.waitForResponse("**/v1/cluster");
  expect(pending).toHaveLength(1);

  const json = { members: [{ name: "n1", state: "rebuilding" }] };
  await pending.pop().fulfill({ json });
  await expect(status).toContainText("1 member in repair");
  await nextRequest();
  await page.clock.fastForward(4000);
  await expect(status).toContainText("Repair status unknown");
  await expect(status).not.toContainText("in repair");
  await expect(status.locator(".dot")).toHaveClass(/neutral/);

  await pending.pop().fulfill({ json });
  await expect(status).toContainText("1 member in repair");
});
