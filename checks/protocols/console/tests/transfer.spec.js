// Exporting and importing a prefix.

import { readFileSync } from "node:fs";

import { base64, PASSWORD } from "../support/cluster.js";
import { button, dialog, expect, open, test } from "../support/fixtures.js";

const archive = (...pairs) => JSON.stringify({ kvs: pairs.map(([k, v]) => ({ key: base64(k), value: base64(v) })) });

function choose(page, content) {
  const file = { name: "keys.json", mimeType: "application/json", buffer: Buffer.from(content) };
  return page.locator("input[type=file]").setInputFiles(file);
}

test("an export has one revision, and importing it restores every byte", async ({ page, cluster }) => {
  const pairs = [
    [Buffer.from("/export/\0\xff ", "latin1"), Array.from({ length: 256 }, (_, byte) => byte)],
    ["/export/empty", ""],
    ...[1, 2, 3].map((index) => [`/export/large/${index}`, "x".repeat(700_000)]),
    ["/export/z", "before"],
  ];
  for (const pair of pairs) await cluster.put(pair);
  const { ID } = await cluster.etcd("lease/grant", { TTL: 3600 });
  const revision = await cluster.put(["/export/lock", "", ID], ["/exported", "outside"]);
  await open(page, cluster.members[0], "keys?prefix=/export/");
  await page.route("**/revert/keys", async (route) => {
    if (route.request().postDataJSON().start) await cluster.put(["/export/z", "between pages"]);
    await route.continue();
  });
  await button(page, "Export…").click();
  await expect(dialog(page, "Export keys")).toContainText("Skipped: 1 key with a lease");
  await expect(dialog(page, "Export keys")).toContainText("Size2 MiB");
  expect(await cluster.text("/export/z")).toBe("between pages");
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
  expect(download.suggestedFilename()).toBe(`export-${revision}.json`);

  await cluster.etcd("kv/deleterange", { key: base64("/export/"), range_end: base64("/export0") });
  await button(page, "Import…").click();
  await choose(page, readFileSync(await download.path()));
  await button(page, "Import 6 keys").click();
  await expect(page.getByText("Imported 6 keys.")).toBeVisible();
  for (const [key, value] of pairs) expect((await cluster.get(key)).equals(Buffer.from(value)), `${key}`).toBe(true);
});

test("an import overwrites only on request, and reports where it stopped", async ({ page, cluster }) => {
  const keys = ["a", "b", "c", "d", "lock"].map((name) => `/import/${name}`);
  const file = archive(...keys.map((key) => [key, "file"]));
  const values = () => Promise.all(keys.map((key) => cluster.text(key)));
  const { ID } = await cluster.etcd("lease/grant", { TTL: 3600 });
  await cluster.put([keys[0], "old"], [keys[4], "held", ID]);
  await open(page, cluster.members[0], "keys?prefix=/import/");
  await button(page, "Import…").click();
  await choose(page, file);
  const form = dialog(page, "Import keys");
  await expect(form.getByLabel("Difference").first()).toHaveText("−old+file");
  await cluster.put([keys[1], "late"]);
  await page.route("**/keys/put", (route) =>
    route.request().postDataJSON().key === base64(keys[3]) ? route.abort() : route.continue(),
  );
  await button(form, "Import 3 keys").click();
  await expect(form).toContainText("Imported 1 of 3 keys. Stopped at /import/d");
  await expect(form).toContainText("changed after the preview: 1 key./import/b");
  expect(await values()).toEqual(["old", "late", "file", null, "held"]);

  await page.unroute("**/keys/put");
  await button(form, "Preview again").click();
  await form.getByLabel("Overwrite 2 existing keys").check();
  await button(form, "Import 3 keys").click();
  await expect.poll(values).toEqual(["file", "file", "file", "file", "held"]);
});

test("an import names the fault in a bad file, and reads Windows encodings", async ({ page, cluster }) => {
  const pair = ["/files/a", "1"];
  const good = archive(pair);
  await open(page, cluster.members[0], "keys?prefix=/files/");
  await button(page, "Import…").click();
  for (const [content, message] of [
    [`\ufeff${good}\r\n`, "Import 1 key"],
    ["", "The file is empty"],
    [Buffer.from(`\ufeff${good}`, "utf16le"), "Import 1 key"],
    [good.slice(0, -3), "not valid JSON"],
    [good.replace("{", '{"more":true,'), "written with --limit"],
    ['{"kvs":[{"key":"YQ=="}]}', "written with --keys-only"],
    ["null", 'no "kvs" list'],
    ['{"kvs":[null]}', 'Entry 1 has no "key"'],
    [good.replace("MQ==", "yes"), 'Entry 1: "value" must be a base64 string'],
    [good.replace("value", "Value"), 'unknown field "Value"'],
    [archive(pair, pair), "Entries 1 and 2 have the same key"],
    [archive(pair, ["/other", ""]), "/other is outside this folder"],
    [archive(...Array.from({ length: 10_001 }, (_, index) => [`/files/${index}`, ""])), "limited to 10,000 keys"],
  ]) {
    await choose(page, content);
    await expect(dialog(page, "Import keys")).toContainText(message);
  }
  await expect(button(page, "Import")).toBeDisabled();
  expect(await cluster.get("/files/a")).toBeNull();
});

test("the output of get is imported, except for keys that the user may not write", async ({
  page,
  cluster,
  processes,
}) => {
  await cluster.addUser("dave", { "/cli/own/": "READWRITE", "/cli/shared/": "READ" });
  await cluster.put(["/cli/own/a", "1"], ["/cli/own/empty", ""], ["/cli/shared/b", "2"], ["/cli/secret/c", "3"]);
  const flags = [`--endpoints=${cluster.members[0].url}`, `--user=root:${PASSWORD}`, "--command-timeout=60s"];
  const get = processes.start("get", "/cli/", "--prefix", "-o", "json", ...flags);
  await expect(() => JSON.parse(get.output)).toPass({ timeout: 60_000 });
  await cluster.etcd("kv/deleterange", { key: base64("/cli/"), range_end: base64("/cli0") });
  await open(page, cluster.members[0], "keys?prefix=/cli/", "dave");
  await button(page, "Export…").click();
  await expect(dialog(page, "Export keys")).toContainText("needs read and write permission");
  await button(page, "Cancel").click();
  await button(page, "Import…").click();
  await choose(page, get.output);
  await expect(dialog(page, "Import keys")).toContainText("you may not write them: 2 keys");
  await button(page, "Import 2 keys").click();
  await expect.poll(() => cluster.text("/cli/own/empty")).toBe("");
});
