// The selected key: its value, its revisions and its history.

import { ApiError, attempt, Code } from "../../core/api.js";
import { decode, toArray } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count, size } from "../../core/format.js";
import { getKey, keyspaceOf } from "../../core/keyspaces.js";
import { openDialog } from "../../ui/dialog.js";
import { icon } from "../../ui/icons.js";
import { live, staleNotice, state } from "../../ui/states.js";
import { keyText, time } from "../../ui/text.js";
import { badge, button, card, notice, segmented } from "../../ui/widgets.js";
import { decodedDifference, decodeVersion } from "./decoded.js";
import { difference } from "./difference.js";
import { editKey } from "./editor.js";
import { saveFile } from "./export.js";
import { historyList } from "./history.js";
import { deleteKeys } from "./remove.js";
import { formatsOf, valueView } from "./value.js";
/** @import { Change, Got, KeyValue } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { Format } from "./value.js" */

const MAX_TITLE_BYTES = 16 * 1024;

/**
 * @param {Bytes} key
 * @param {string} closeHref
 * @param {AbortSignal} signal
 * @param {() => void} onWrite
 */
export function keyPanel(key, closeHref, signal, onWrite) {
  const [body, changes] = [h("div"), h("div")];
  /** @type {Got | null} */
  let latest = null;
  /** @type {Format | null} */
  let preferred = null;

  const history = historyList(changes, key, false, signal, (change) =>
    button("Compare", () => showChange(key, change, () => latest, onWrite), {
      class: "small",
      "aria-label": `Compare revision ${change.revision}`,
    }),
  );
  const view = live(body, signal, {
    async load(options) {
      const got = await getKey(key, options);
      const { decoded } = await decodeVersion(key, got.found && decode(got.found.value), got.revision, options);
      return { ...got, decoded };
    },
    interval: ({ stale }) => (stale ? 3000 : Infinity),
    onLoad(got) {
      if (latest && latest.found?.mod_revision !== got.found?.mod_revision) history.refresh();
      latest = got;
    },
    render: (got) => [staleNotice(got.stale), got.found ? present(got.found, got) : absent(got.writable)],
  });

  /** @param {boolean} writable */
  function absent(writable) {
    const create = writable && !keyspaceOf(key) && button("Create it", () => editKey(key, null, "", onWrite));
    return state("file", "This key does not exist", "If it was deleted, its history has the earlier values.", create);
  }

  /**
   * @param {KeyValue} found
   * @param {Got & { decoded: Bytes | null }} got
   */
  function present(found, { writable, details, decoded }) {
    const value = decode(found.value);
    const formats = formatsOf(value, decoded !== null);
    const format = preferred && formats.all.includes(preferred) ? preferred : formats.best;
    const chooser = segmented("Format", formats.all, format, (choice) => {
      preferred = choice;
      view.draw();
    });
    const actions = writable
      ? [
          !keyspaceOf(key) && button("Delete…", () => deleteKeys(key, false, onWrite), { class: "small danger" }),
          button("Edit", () => editKey(key, found, value, onWrite), { class: "small", "data-shortcut": "e" }),
        ]
      : badge("neutral", "Read-only");
    const metadata = details ?? [
      ["Version", count(found.version)],
      ["Created", `revision ${count(found.create_revision)}`],
      ["Modified", `revision ${count(found.mod_revision)}`],
      ["Lease", found.lease ?? "none"],
    ];
    const facts = [["Size", size(value.length)], ...metadata].map(([name, text]) =>
      h("div", null, h("dt", null, name), h("dd", null, name.endsWith("time") ? time(Number(text)) : text)),
    );
    const download = button("Download", () => save(key, value), { class: "small" });
    const toolbar = h("div", "toolbar", chooser, h("div", "actions", download, actions));
    const shown = format === "Decoded" ? (decoded ?? value) : value;
    return [toolbar, h("div", "padded", valueView(shown, format)), h("dl", "facts", facts)];
  }

  const close = h("a", { class: "button quiet square", href: closeHref, "aria-label": "Close the key" }, icon("close"));
  const header = h("header", "card-header key-title", h("h2", null, keyText(key, MAX_TITLE_BYTES)), close);
  const element = [h("section", { class: "card", "aria-label": "Key" }, header, body), card("History", changes)];
  return { element, refresh: view.refresh };
}

/**
 * @param {Bytes} key
 * @param {Bytes} value
 */
function save(key, value) {
  saveFile(key.slice(key.lastIndexOf("/") + 1) || "value", ".bin", toArray(value));
}

/**
 * Shows what a change did, and offers to restore the value before or after it.
 * @param {Bytes} key
 * @param {Change} change
 * @param {() => Got | null} current
 * @param {() => void} onWrite
 */
function showChange(key, { revision }, current, onWrite) {
  const [body, actions] = [h("div"), h("div", "actions")];
  const dialog = openDialog({
    title: `Revision ${count(revision)}`,
    body: [h("p", null, keyText(key)), body],
    footer: actions,
    wide: true,
  });
  /**
   * @param {string} label
   * @param {Bytes | null} value
   */
  function restorer(label, value) {
    if (value === null || !current()?.writable) return null;
    return button(label, () => {
      dialog.close();
      editKey(key, current()?.found ?? null, value, onWrite);
    });
  }
  live(body, dialog.signal, {
    async load(options) {
      /** @param {number} at */
      const read = async (at) => {
        const { found } = await getKey(key, options, at);
        return decodeVersion(key, found && decode(found.value), at, options);
      };
      const [after, before] = [await read(revision), await attempt(read(revision - 1))];
      if (before instanceof ApiError && before.code !== Code.OUT_OF_RANGE) throw before;
      return before instanceof ApiError
        ? { before: { value: null, decoded: null }, after, isCompacted: true }
        : { before, after, isCompacted: false };
    },
    onLoad({ before: { value: before }, after: { value: after } }) {
      const close = button("Close", dialog.close, { class: "primary" });
      patch(actions, restorer("Restore the value before…", before), restorer("Restore the value after…", after), close);
    },
    render: ({ before, after, isCompacted }) => [
      isCompacted && notice("info", "The value before this revision has been compacted."),
      decodedDifference(before, after) ?? difference(before.value, after.value),
    ],
  });
}
