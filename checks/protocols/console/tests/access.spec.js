// Logging in, permissions, the one-time link of `quorate ui`, and the keyboard.

import { PASSWORD } from "../support/cluster.js";
import { button, dialog, expect, link, open, printedAddress, region, test } from "../support/fixtures.js";

/** Logs `root` out, and checks that a copy of the token stops working at every member. */
async function logOutEverywhere(page, cluster) {
  await expect(button(page, "Log out")).toBeVisible();
  const headers = { Authorization: await page.evaluate(() => sessionStorage.getItem("quorate.token")) };
  const status = async ({ url }) => (await fetch(`${url}/admin/v1/users`, { method: "POST", headers })).status;
  const statuses = () => Promise.all(cluster.members.map(status));
  expect(await statuses()).toEqual([200, 200, 200]);
  await button(page, "Log out").click();
  await expect(page.getByRole("heading", { name: "Log in" })).toBeVisible();
  await expect(page.getByText("may still work")).toHaveCount(0);
  await expect.poll(statuses).toEqual([401, 401, 401]);
}

test("a wrong password is refused, the right one opens the deep link, and logging out revokes it", async ({
  page,
  cluster,
}) => {
  const response = await page.goto(`${cluster.members[0].url}/ui/#/users`);
  expect(response.headers()["content-security-policy"]).toContain("frame-ancestors 'none'");
  await page.getByLabel("User").fill("root");
  await page.getByLabel("Password").fill("wrong");
  await button(page, "Log in").click();
  await expect(page.getByRole("alert")).toContainText("invalid user ID or password");
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await expect(region(page, "Users")).toContainText("root (you)");
  await page.reload();
  await logOutEverywhere(page, cluster);
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("logging out through quorate ui revokes the token too", async ({ page, cluster, processes }) => {
  await page.goto(await printedAddress(processes.start("ui", `--endpoints=${cluster.members[0].url}`)));
  await page.getByLabel("User").fill("root");
  await page.getByLabel("Password").fill(PASSWORD);
  await button(page, "Log in").click();
  await logOutEverywhere(page, cluster);
});

test("a logout that the cluster has not confirmed is reported", async ({ page, cluster }) => {
  await open(page, cluster.members[0], "users");
  await page.route("**/v1/logout", (route) => route.abort());
  await button(page, "Log out").click();
  await expect(page.getByText("a copy of your token may still work")).toBeVisible();
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("a restricted user sees only permitted keys and pages", async ({ page, cluster }) => {
  await cluster.addUser("alice", { "/team/own/": "READWRITE", "/team/shared/": "READ" });
  await cluster.put(["/team/own/a", "1"], ["/team/shared/b", "2"], ["/team/secret/c", "3"]);
  await open(page, cluster.members[1], "keys?prefix=/team/", "alice");
  const pages = page.getByRole("navigation", { name: "Pages" }).getByRole("link");
  await expect(pages).toHaveText(["Keys", "Services", "Activity"]);
  await expect(region(page, "Keys").getByRole("link")).toHaveText(["own/", "shared/"]);
  await expect(region(page, "Folder")).toContainText("Keys2");
  await expect(region(page, "History")).toContainText("/team/own/a");
  await expect(page.locator("body")).not.toContainText("secret");

  await link(region(page, "Keys"), "shared/").click();
  await link(region(page, "Keys"), "b").click();
  await expect(region(page, "Key")).toContainText("Read-only");
  await expect(button(page, "Edit")).toHaveCount(0);
  for (const [route, text] of [
    ["keys?key=/team/secret/c", "Permission denied"],
    ["raft", "The Raft page needs the root role"],
    ["activity?tab=leases", "The Leases tab needs the root role"],
    ["activity", "No locks"],
  ]) {
    await page.goto(`${cluster.members[1].url}/ui/#/${route}`);
    await expect(page.getByRole("main")).toContainText(text);
  }
});

test("logging in again keeps an unsaved edit", async ({ page, cluster }) => {
  await cluster.addUser("bob", { "/bob/": "READWRITE" });
  await cluster.put(["/bob/note", "old"]);
  await open(page, cluster.members[0], "keys?key=/bob/note", "bob");
  await button(page, "Edit").click();
  await dialog(page, "Edit key").getByLabel("Value").fill("unsaved");
  await cluster.etcd("auth/user/changepw", { name: "bob", password: "changed" });
  // The page notices the revoked token when this change wakes it.
  await cluster.put(["/bob/other", ""]);
  await dialog(page, "Log in again").getByLabel("Password").fill("changed");
  await button(page, "Log in").click();
  await button(dialog(page, "Edit key"), "Save").click();
  await expect.poll(() => cluster.text("/bob/note")).toBe("unsaved");
});

test("the link of quorate ui works once, and the console survives a member", async ({
  page,
  context,
  cluster,
  processes,
}) => {
  const endpoints = cluster.members.map(({ url }) => url).join(",");
  const address = await printedAddress(processes.start("ui", `--endpoints=${endpoints}`, `--user=root:${PASSWORD}`));
  expect(address).toContain("#token=");
  await page.goto(address);
  await expect(page.getByText("3 of 3 members up")).toBeVisible();
  expect(page.url()).not.toContain("token");
  await expect(button(page, "Log out")).toHaveCount(0);
  await expect(region(page, "Demo controls")).toHaveCount(0);

  const second = await context.newPage();
  await second.goto(address);
  await expect(second.getByRole("main")).toContainText("Restart 'quorate ui'");
  await second.close();

  await cluster.kill(cluster.members[0]);
  await page.reload();
  await expect(page.getByText("2 of 3 members up")).toBeVisible();
});

test("the keyboard reaches every page, and a dialog keeps the focus", async ({ page, cluster }) => {
  await open(page, cluster.members[0], "users");
  await page.reload();
  await expect(region(page, "Users")).toBeVisible();
  await page.keyboard.press("Tab");
  await expect(button(page, "Skip to content")).toBeFocused();
  await page.setViewportSize({ width: 390, height: 800 });
  const pages = { o: "Overview", r: "Raft", s: "Services", a: "Activity", b: "Backups", u: "Users and roles", k: "Keys" };
  for (const [key, title] of Object.entries(pages)) {
    await page.keyboard.type(`g${key}`);
    await expect(page.getByRole("heading", { level: 1 })).toHaveText(title);
    await expect(page.getByRole("status", { name: "Loading" })).toHaveCount(0);
    expect(await page.evaluate(() => document.documentElement.scrollWidth), `the width of ${title}`).toBe(390);
  }
  await page.keyboard.type("tt");
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
  await page.keyboard.press("?");
  await expect(dialog(page, "Keyboard shortcuts")).toBeVisible();
  await page.keyboard.press("Escape");
  await expect(page.locator("dialog")).toHaveCount(0);
  await page.keyboard.press("n");
  await button(page, "Save").focus();
  await page.keyboard.press("Tab");
  await expect(button(dialog(page, "New key"), "Close")).toBeFocused();
});
