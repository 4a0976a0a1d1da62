// Saves the keys under a prefix, as of one revision, to a file.

import { ApiError, attempt, call, Code } from "../../core/api.js";
import { exceedsLimits, formatArchive, LIMITS, sizeOf } from "../../core/archive.js";
import { decode, encode, hasReservedPrefix } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count, counted, size } from "../../core/format.js";
import { openDialog } from "../../ui/dialog.js";
import { live } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { button, notice, stats } from "../../ui/widgets.js";
/** @import { Calls } from "../../api.js" */
/** @import { CallOptions } from "../../core/api.js" */
/** @import { Pair } from "../../core/archive.js" */
/** @import { Bytes } from "../../core/bytes.js" */

/**
 * @param {Bytes} name
 * @param {string} suffix
 * @param {BlobPart} content
 */
export function saveFile(name, suffix, content) {
  const url = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  h("a", { href: url, download: name.replace(/[^\w-]/g, "_").slice(0, 64) + suffix }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

/** @param {Bytes} prefix */
export function exportPrefix(prefix) {
  const body = h("div", "stack");
  const submit = h("button", { type: "button", class: "button primary", disabled: true }, "Download");
  const subject = prefix === "" ? "all keys" : ["the keys under ", keyText(prefix)];
  const dialog = openDialog({
    title: "Export keys",
    body: [h("p", null, "Saves ", subject, ` as of one revision, up to ${LIMITS}.`), body],
    footer: [button("Cancel", () => dialog.close()), submit],
  });
  live(body, dialog.signal, {
    load: (options) => readPrefix(prefix, options),
    onLoad({ revision, pairs }) {
      submit.disabled = pairs.length === 0;
      submit.onclick = () => {
        saveFile(prefix.replace(/^\/|\/$/g, "") || "keys", `-${revision}.json`, formatArchive(revision, pairs));
        dialog.close();
      };
    },
    render: ({ revision, pairs, leased }) => [
      stats([
        ["Keys", count(pairs.length)],
        ["Size", size(sizeOf(pairs))],
        ["Revision", count(revision)],
      ]),
      leased > 0 && notice("info", `Skipped: ${counted(leased, "key")} with a lease. A copy would never expire.`),
      prefix === "" && h("small", null, "ZooKeeper and Consul data is not exported."),
    ],
  });
}

/**
 * @param {Bytes} prefix
 * @param {CallOptions} options
 */
async function readPrefix(prefix, options) {
  /** @type {Pair[]} */
  const pairs = [];
  let leased = 0;
  /** @type {Calls["revert/keys"][0]} */
  let request = { prefix: encode(prefix) };
  for (;;) {
    // Unlike the listing, this call reads every page at the same revision.
    const page = await attempt(call("revert/keys", request, options));
    if (page instanceof ApiError) {
      if (page.code !== Code.PERMISSION_DENIED) throw page;
      const advice = "With read permission only, use `quorate get PREFIX --prefix -o json` instead.";
      throw new ApiError(page.code, `An export needs read and write permission on the whole folder. ${advice}`);
    }
    for (const { key, value, lease } of page.keys) {
      if (hasReservedPrefix(decode(key))) continue;
      if (lease === null) pairs.push({ key: decode(key), value: decode(value), leased: false });
      else leased++;
    }
    if (exceedsLimits(pairs)) {
      throw new ApiError(Code.OUT_OF_RANGE, `This folder exceeds the limit of ${LIMITS}. Export its subfolders.`);
    }
    if (page.next === null) return { revision: page.preview_revision, pairs, leased };
    request = { ...request, start: page.next, preview_revision: page.preview_revision };
  }
}
