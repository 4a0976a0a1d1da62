// The summary of a folder: its size, what fills it, and its history. Both are scans, so a change by somebody else only
// offers to repeat them.

import { ApiError, attempt, call } from "../../core/api.js";
import { decode, encode, hasReservedPrefix } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count, size } from "../../core/format.js";
import { keyspaceOf } from "../../core/keyspaces.js";
import { href } from "../../core/route.js";
import { icon } from "../../ui/icons.js";
import { live, loading } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { badge, bar, button, card, stats, table } from "../../ui/widgets.js";
import { exportPrefix } from "./export.js";
import { historyList } from "./history.js";
import { importKeys } from "./import.js";
import { deleteKeys } from "./remove.js";
import { revertPrefix } from "./revert.js";
/** @import { Change, Usage, UsageRow } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */

const LARGEST = 5;

/**
 * @param {Bytes} prefix
 * @param {AbortSignal} signal
 * @param {() => void} onUsage
 * @param {() => void} onWrite
 * @param {(writable: boolean) => void} onAccess
 */
export function folderPanel(prefix, signal, onUsage, onWrite, onAccess) {
  const [sizes, changes, update] = [h("div", null, loading()), h("div", null, loading()), h("div")];
  /** @type {Usage | null} */
  let usage = null;
  /** @type {{ refresh: () => void }[]} */
  let views = [];
  let lastChange = 0;
  const [removal, reversion] = [h("div", "actions"), h("div", "actions")];

  /** @param {boolean} writable */
  function offerWrites(writable) {
    const remove = button("Delete…", () => deleteKeys(prefix, true, onWrite), { class: "small danger" });
    const revert = button([icon("undo"), "Revert to…"], () => revertPrefix(prefix, null, onWrite), { class: "small" });
    const transfers = !hasReservedPrefix(prefix) && [
      button("Export…", () => exportPrefix(prefix), { class: "small" }),
      button("Import…", () => importKeys(prefix, onWrite), { class: "small" }),
    ];
    const actions = [transfers, prefix !== "" && remove];
    patch(removal, writable ? actions : !keyspaceOf(prefix) && badge("neutral", "Read-only"));
    patch(reversion, (writable || keyspaceOf(prefix) !== undefined) && revert);
    onAccess(writable);
  }

  /** Only the server knows whether the reserved prefix is in use. After an error, it gets to refuse the write. */
  async function askForAccess() {
    const got = await attempt(call("keys/get", { key: encode(prefix) }, { signal }));
    if (!signal.aborted) offerWrites(got instanceof ApiError || got.writable);
  }

  function measure() {
    if (views.length > 0) return;
    const sizesView = live(sizes, signal, {
      load: (options) => call("du", { prefix: encode(prefix), limit: 2000 }, options),
      render: (measured) => summary(prefix, measured),
      onLoad(measured) {
        usage = measured;
        changed(lastChange);
        onUsage();
      },
    });
    views = [sizesView, historyList(changes, prefix, true, signal, undo)];
  }

  function refresh() {
    patch(update);
    views.forEach((view) => view.refresh());
  }

  /** @param {number} revision at or before which a key has changed */
  function changed(revision) {
    lastChange = revision;
    const isOld = usage !== null && usage.revision < revision;
    const title = "Keys have changed since the sizes and the history were read";
    patch(update, isOld && button([icon("refresh"), "Update"], refresh, { class: "small accent", title }));
  }

  /** @param {Change} change */
  function undo({ revision, key, count: keys }) {
    // As a prefix, the key /users/1 would also cover /users/10.
    if (keys === 1) return h("a", { class: "button small", href: href("keys", { key: decode(key) }) }, "Versions");
    // The common prefix of several nodes need not be a node.
    const scope = keyspaceOf(prefix)?.title === "ZooKeeper" ? prefix : decode(key);
    if (hasReservedPrefix(scope) && !keyspaceOf(scope)) return null;
    const attributes = { class: "small", "aria-label": `Revert to before revision ${revision}` };
    return button("Revert…", () => revertPrefix(scope, revision - 1, onWrite), attributes);
  }

  if (keyspaceOf(prefix)) offerWrites(false);
  else if (hasReservedPrefix(prefix)) void askForAccess();
  else offerWrites(true);
  const element = [
    card(prefix === "" ? "All keys" : "Folder", sizes, update, removal),
    card("History", changes, reversion),
  ];
  return { element, usage: () => usage, measure, refresh, changed };
}

/**
 * @param {Bytes} prefix
 * @param {Usage} usage
 */
function summary(prefix, { total, rows, revision }) {
  /** @param {UsageRow} row */
  const bytes = (row) => row.live_bytes + row.history_bytes;
  /** @param {UsageRow} row */
  function name(row) {
    const key = decode(row.prefix);
    return h(
      "a",
      { href: href("keys", row.is_key ? { prefix, key } : { prefix: key }) },
      keyText(key.slice(prefix.length) || key),
      // A group of keys without a folder, such as "session:".
      !row.is_key && !key.endsWith("/") && !key.endsWith("\0") && "*",
    );
  }
  const largest = table(
    [
      { title: "Largest", cell: name },
      { title: "Share", class: "share optional", cell: (row) => bar(bytes(row) / bytes(total)) },
      { title: "Live", class: "number", cell: (row) => size(row.live_bytes) },
      { title: "History", class: "number", cell: (row) => size(row.history_bytes) },
    ],
    rows.slice(0, LARGEST),
  );
  return [
    stats([
      ["Keys", count(total.keys), `at revision ${count(revision)}`],
      ["Live", size(total.live_bytes), "keys and values"],
      ["History", size(total.history_bytes), "freed by compaction"],
    ]),
    rows.length > 0 && largest,
  ];
}
