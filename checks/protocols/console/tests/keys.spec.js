// Browsing, editing, deleting and reverting keys.

import { button, dialog, expect, link, open, region, test } from "../support/fixtures.js";

const rows = (page) => region(page, "Keys").getByRole("link");
const value = (page) => region(page, "Key").getByLabel("Value");

test("folders, pages, search and live updates", async ({ page, cluster }) => {
  const names = Array.from({ length: 120 }, (_, index) => `item-${String(index).padStart(3, "0")}`);
  await cluster.put(...names.map((name) => [`/browse/many/${name}`, "x"]), [
    "/browse/config",
    '{"id":9007199254740993}',
  ]);
  await open(page, cluster.members[0], "keys");
  await link(region(page, "Keys"), "/browse/").click();
  await expect(region(page, "Keys").getByRole("row", { name: "many/" })).toContainText("120");

  await link(region(page, "Keys"), "config").click();
  await expect(value(page)).toHaveJSProperty("textContent", '{\n  "id": 9007199254740993\n}');
  await button(page, "Hex").click();
  await expect(value(page)).toContainText("7b 22 69 64");
  await cluster.put(["/browse/config", "AB"], ["/browse/new", ""]);
  await expect(value(page)).toContainText("41 42");
  await expect(rows(page)).toHaveText(["config", "many/", "new"]);

  await link(region(page, "Keys"), "many/").click();
  await expect(rows(page)).toHaveText(names.slice(0, 50));
  await button(page, "Next").click();
  await expect(rows(page)).toHaveText(names.slice(50, 100));
  await button(page, "Next").click();
  await expect(rows(page)).toHaveText(names.slice(100));
  await expect(button(page, "Next")).toBeDisabled();
  await button(page, "Previous").click();
  await page.reload();
  await expect(rows(page)).toHaveText(names.slice(50, 100));

  await page.getByRole("searchbox").fill("m-11");
  await page.keyboard.press("Enter");
  await expect(rows(page)).toHaveText(names.slice(110));
});

test("an edit does not overwrite a concurrent change unasked, and history restores it", async ({ page, cluster }) => {
  await cluster.put(["/edit/key", "first"]);
  await open(page, cluster.members[1], "keys?key=/edit/key");
  await button(page, "Edit").click();
  const editor = dialog(page, "Edit key");
  await editor.getByLabel("Value").fill("mine");
  await page.keyboard.press("Escape");
  await expect(editor).toContainText("Your changes are not saved");
  const theirs = await cluster.put(["/edit/key", "theirs"]);
  await expect(page.locator("pre.value")).toHaveText("theirs");
  await button(editor, "Save").click();
  await expect(editor).toContainText(`Somebody else wrote this key at revision ${theirs}`);
  await expect(editor.getByLabel("Difference")).toHaveText("−theirs+mine");
  expect(await cluster.text("/edit/key")).toBe("theirs");
  await button(editor, "Overwrite").click();
  await expect(value(page)).toHaveText("mine");
  expect(await cluster.text("/edit/key")).toBe("mine");

  await button(page, `Compare revision ${theirs}`).click();
  await expect(page.getByLabel("Difference")).toHaveText("−first+theirs");
  await button(page, "Restore the value before…").click();
  await button(editor, "Save").click();
  await expect.poll(() => cluster.text("/edit/key")).toBe("first");

  await cluster.put(["/edit/key", `${"é".repeat(5000)}old`]);
  const last = await cluster.put(["/edit/key", `${"é".repeat(5000)}new`]);
  await button(page, `Compare revision ${last}`).click();
  await expect(page.getByLabel("Difference")).toContainText(/−é+old\+é+new$/);
});

test("a delete and a revert do only what their previews showed", async ({ page, cluster }) => {
  await cluster.put(["/undo/a", "1"], ["/undo/deep/b", "2"], ["/undone", "outside"]);
  await open(page, cluster.members[2], "keys?prefix=/undo/");
  await button(region(page, "Folder"), "Delete…").click();
  await expect(dialog(page, "Delete folder")).toContainText("/undo/deep/b");
  await cluster.put(["/undo/late", "3"]);
  await button(page, "Delete 2 keys").click();
  await expect(dialog(page, "Delete folder")).toContainText("Nothing was deleted");
  expect(await cluster.text("/undo/a")).toBe("1");
  await button(page, "Delete 3 keys").click();
  await expect(region(page, "Keys")).toContainText("No keys here");
  expect(await cluster.text("/undone")).toBe("outside");

  await button(page, "Undo…").click();
  const revert = dialog(page, "Revert a prefix");
  await expect(revert).toContainText("To create3");
  await cluster.put(["/undo/a", "newer"]);
  await button(revert, "Revert 3 keys").click();
  await expect(revert).toContainText("Changed after the preview");
  expect([await cluster.text("/undo/a"), await cluster.text("/undo/late")]).toEqual(["newer", null]);
  await button(revert, "Preview").click();
  await expect(revert.getByLabel("Difference").first()).toHaveText("−newer+1");
  await button(revert, "Revert 3 keys").click();
  await expect(rows(page)).toHaveText(["a", "deep/", "late"]);
  expect(await cluster.text("/undo/a")).toBe("1");
});

test("markup, control characters and invalid UTF-8 are shown as text", async ({ page, cluster }) => {
  const markup = "<img src=x onerror=alert(1)>";
  const binary = Buffer.concat([Buffer.from("/odd/bin"), Buffer.from([0, 0xff]), Buffer.from("%41&#?+ é")]);
  await cluster.put(
    [`/odd/${markup}`, "<script>alert(1)</script>"],
    [binary, "found"],
    ["/odd/rtl\u202etxt.exe\n", "a\u202eb"],
  );
  await cluster.addUser(markup, { [`/odd/${markup}/`]: "READ" });
  await open(page, cluster.members[0], "keys?prefix=/odd/");
  const shown = [markup, "bin\\x00\\xff%41&#?+ é", "rtl\\u{202e}txt.exe\\n"];
  await expect(rows(page)).toHaveText(shown);
  for (const [index, text] of ["<script>alert(1)</script>", "found", "a\\u{202e}b"].entries()) {
    await rows(page).nth(index).click();
    await page.reload();
    await expect(region(page, "Key").getByRole("heading")).toHaveText(`/odd/${shown[index]}`);
    await expect(value(page)).toHaveText(text);
    await expect(page.locator("main img, main script")).toHaveCount(0);
  }
  await link(page, "Users and roles").click();
  await expect(region(page, "Roles")).toContainText(`prefix /odd/${markup}/`);
  await expect(page.locator("main img")).toHaveCount(0);
});

test("editing keeps every byte that the user did not change", async ({ page, cluster }) => {
  await open(page, cluster.members[0], "keys?prefix=/exact/");
  const cases = [
    ["crlf", "\ufeffa\r\nb\r\n", "c\n", "\ufeffa\r\nb\r\nc\r\n"],
    ["mixed", "a\r\nb\n", " 21", "a\r\nb\n!"],
    ["binary", [0xff, 0, 0xc3], " 0d", [0xff, 0, 0xc3, 0x0d]],
  ];
  for (const [name, before, typed, after] of cases) {
    await cluster.put([`/exact/${name}`, before]);
    await link(region(page, "Keys"), name).click();
    await expect(region(page, "Key").getByRole("heading")).toHaveText(`/exact/${name}`);
    await button(page, "Edit").click();
    await page.keyboard.press("Control+End");
    await page.keyboard.type(typed);
    await button(page, "Save").click();
    await expect.poll(() => cluster.get(`/exact/${name}`)).toEqual(Buffer.from(after));
  }
  await button(page, "New key").click();
  await page.keyboard.type("new\\xff");
  await dialog(page, "New key").getByLabel("Value").fill("é");
  await button(page, "Save").click();
  await expect(value(page)).toHaveText("é");
  expect(await cluster.text(Buffer.from("/exact/new\xff", "latin1"))).toBe("é");

  const large = Buffer.alloc(100_000, "\xff\r\0", "latin1");
  await button(page, "Edit").click();
  await page.locator("input[type=file]").setInputFiles({ name: "large", mimeType: "text/plain", buffer: large });
  await expect(dialog(page, "Edit key")).toContainText("too large to edit here");
  await button(page, "Save").click();
  await expect.poll(async () => large.equals(await cluster.get(Buffer.from("/exact/new\xff", "latin1")))).toBe(true);
});

test("changes do not repeat scans, and a hidden tab cancels its long poll", async ({ page, cluster }) => {
  const [scans, waits] = [[], new Set()];
  page.on("request", (request) => {
    if (/\/(du|history)$/.test(request.url())) scans.push(request.url());
    if (request.url().endsWith("/keys/wait")) waits.add(request);
  });
  for (const end of ["requestfinished", "requestfailed"]) page.on(end, (request) => waits.delete(request));
  const setHidden = (value) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, value);

  await open(page, cluster.members[0], "keys?prefix=/quiet/");
  await expect(region(page, "Folder")).toContainText("Keys0");
  await expect(region(page, "History")).toContainText("No changes");
  scans.length = 0;
  await cluster.put(["/quiet/a", ""]);
  await expect(rows(page)).toHaveText(["a"]);
  // A wait also ends by itself, which is not a failure.
  await expect(async () => {
    await setHidden(false);
    await expect.poll(() => waits.size).toBe(1);
    const [wait] = waits;
    await setHidden(true);
    await expect.poll(() => waits.size).toBe(0);
    expect(wait.failure()).not.toBeNull();
  }).toPass({ timeout: 120_000 });
  await cluster.put(["/quiet/b", ""]);
  await setHidden(false);
  await expect(rows(page)).toHaveText(["a", "b"]);
  expect(scans).toEqual([]);
  await button(page, "Update").click();
  await expect(region(page, "Folder")).toContainText("Keys2");
});
