// Decoded values, the editor's review, TTLs and trailing spaces.

import { gzipSync } from "node:zlib";

import { base64 } from "../support/cluster.js";
import { button, dialog, expect, open, region, test } from "../support/fixtures.js";

const value = (page) => region(page, "Key").getByLabel("Value");
/** A protobuf field with fewer than 128 bytes of ASCII. */
const field = (number, content) => String.fromCharCode((number << 3) | 2, content.length) + content;

test("Kubernetes and gzip values are decoded in the view, the history and a revert", async ({ page, cluster }) => {
  const pod = `k8s\0${field(1, field(1, "v1") + field(2, "Pod"))}${field(2, field(1, field(1, "web-0")))}`;
  const first = await cluster.put(["/decode/pod", pod], ["/decode/zip", gzipSync("one")]);
  const second = await cluster.put(["/decode/zip", gzipSync("two")]);
  await open(page, cluster.members[0], "keys?key=/decode/pod");
  await expect(value(page)).toContainText(/kind: "?Pod[^]*name: "?web-0/);
  await button(page, "Hex").click();
  await expect(value(page)).toContainText("6b 38 73 00");

  await page.goto(`${cluster.members[0].url}/ui/#/keys?key=/decode/zip`);
  await expect(value(page)).toContainText("two");
  await button(page, `Compare revision ${second}`).click();
  await expect(page.getByLabel("Difference")).toContainText("−one+two");
  await button(page, "Restore the value before…").click();
  await button(page, "Save").click();
  await expect.poll(() => cluster.get("/decode/zip")).toEqual(gzipSync("one"));

  await cluster.put(["/decode/zip", gzipSync("three")]);
  await page.getByLabel("Close the key").click();
  await button(page, "Revert to…").click();
  await page.getByLabel("Revision or local time").fill(String(first));
  await button(page, "Preview").click();
  await expect(page.getByLabel("Difference")).toContainText("−three+one");
});

test("the editor shows the difference and warns about broken JSON", async ({ page, cluster }) => {
  await cluster.put(["/review/config", '{"port":1}']);
  await open(page, cluster.members[0], "keys?key=/review/config");
  await button(page, "Edit").click();
  const editor = dialog(page, "Edit key");
  await editor.getByLabel("Value").fill('{"port":2}');
  await expect(editor.locator(".removed, .added")).toHaveText(['− "port": 1', '+ "port": 2']);
  await expect(editor).not.toContainText("not valid JSON");
  await editor.getByLabel("Value").fill('"port":2}');
  await expect(editor).toContainText("not valid JSON");
  await button(editor, "Save anyway").click();
  await expect.poll(() => cluster.text("/review/config")).toBe('"port":2}');

  await button(page, "New key").click();
  await dialog(page, "New key").getByLabel("Value").fill('{"port":2,}');
  await expect(button(page, "Save anyway")).toBeVisible();
  await dialog(page, "New key").getByLabel("Value").fill("[section]");
  await expect(button(page, "Save")).toBeVisible();
});

test("a TTL is set on a new key, and never on an existing one", async ({ page, cluster }) => {
  await cluster.put(["/ttl/taken", ""]);
  await open(page, cluster.members[0], "keys?prefix=/ttl/");
  await button(page, "New key").click();
  const editor = dialog(page, "New key");
  await editor.getByLabel("Key").fill("/ttl/taken");
  await editor.getByLabel("TTL").fill("3600");
  await button(editor, "Save").click();
  await expect(editor).toContainText("This key already exists");
  await editor.getByLabel("Key").fill("/ttl/new");
  await button(editor, "Save").click();
  await expect(editor).toHaveCount(0);
  const [created, taken] = (await cluster.etcd("kv/range", { key: base64("/ttl/"), range_end: base64("/ttl0") })).kvs;
  expect(await cluster.etcd("lease/timetolive", { ID: created.lease })).toMatchObject({ grantedTTL: "3600" });
  expect(taken.lease).toBeUndefined();
});

test("trailing spaces are marked without changing the text", async ({ page, cluster }) => {
  await cluster.put(["/spaces/a b", ""], ["/spaces/a b ", "x y  \nz "], ["/spaces/folder /c", ""]);
  await open(page, cluster.members[0], "keys?key=/spaces/a%20b%20");
  await expect(region(page, "Keys").locator(".trailing")).toHaveCount(2);
  await expect(value(page)).toHaveJSProperty("textContent", "x y  \nz ");
  expect(await value(page).locator(".trailing").allTextContents()).toEqual(["  ", " "]);
});
