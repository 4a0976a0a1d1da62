// Creates and edits a key by compare-and-swap. A text field cannot hold every value: it drops carriage returns and
// replaces invalid UTF-8. So a value is edited as text only if it comes back unchanged, and otherwise as hex.

import { ApiError, attempt, call } from "../../core/api.js";
import {
  decode,
  encode,
  fromText,
  HIDDEN,
  isText,
  parseEscaped,
  parseHex,
  toEscaped,
  toHex,
  toText,
} from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { href } from "../../core/route.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { showWriteFailure } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { button, field, notice, segmented, textInput } from "../../ui/widgets.js";
import { difference } from "./difference.js";
/** @import { KeyValue } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */

const BAD_HEX = "The value must be pairs of hexadecimal digits.";

/**
 * The line end with which a value can be edited as text, if there is one.
 * @param {Bytes} value
 */
function lineEndOf(value) {
  if (!isText(value)) return null;
  if (!value.includes("\r")) return "\n";
  return /[\r\n]/.test(value.replaceAll("\r\n", "")) ? null : "\r\n";
}

/**
 * @param {Bytes} initial
 * @param {boolean} autofocus
 */
function valueField(initial, autofocus) {
  const area = h("textarea", {
    rows: 12,
    spellcheck: "false",
    autocapitalize: "off",
    "aria-label": "Value",
    autofocus,
  });
  const toolbar = h("div", "toolbar");
  /**
   * Null while the field holds hex.
   * @type {string | null}
   */
  let lineEnd = null;
  const read = () => (lineEnd === null ? parseHex(area.value) : fromText(area.value).replaceAll("\n", lineEnd));

  /** @param {"Text" | "Hex"} format */
  function choose(format, value = read()) {
    let hint = BAD_HEX;
    if (value !== null) {
      lineEnd = format === "Text" ? lineEndOf(value) : null;
      area.value = lineEnd === null ? toHex(value) : (toText(value) ?? "");
      const hasHidden = area.value.replace(/[\n\t]/g, "").search(HIDDEN) >= 0;
      hint = lineEnd === "\r\n" ? "Lines end with CR LF. " : "";
      if (hasHidden) hint += "The text has invisible characters.";
      if (format === "Text" && lineEnd === null) hint = "These bytes cannot be edited as text without changing them.";
    }
    patch(
      toolbar,
      segmented("Format", ["Text", "Hex"], lineEnd === null ? "Hex" : "Text", choose),
      h("small", null, hint),
    );
  }
  choose("Text", initial);
  return { element: h("div", "editor", toolbar, area), area, read };
}

/**
 * @param {Bytes} prefix
 * @param {() => void} onWrite
 */
export function createKey(prefix, onWrite) {
  const input = textInput({ class: "bytes", required: true, autofocus: true });
  input.value = toEscaped(prefix);
  const heading = [field("Key", input), h("small", null, "Write any byte as \\xNN, and a backslash as \\\\.")];
  openEditor(
    "New key",
    heading,
    () => parseEscaped(input.value),
    null,
    valueField("", false),
    (key) => {
      onWrite();
      location.hash = href("keys", { key });
    },
  );
  input.setSelectionRange(input.value.length, input.value.length);
}

/**
 * @param {Bytes} key
 * @param {KeyValue | null} base the key as the user has seen it
 * @param {Bytes} value
 * @param {() => void} onWrite
 */
export function editKey(key, base, value, onWrite) {
  const heading = [h("p", null, keyText(key))];
  openEditor(base ? "Edit key" : "Create key", heading, () => key, base, valueField(value, true), onWrite);
}

/**
 * @param {string} title
 * @param {HTMLElement[]} heading
 * @param {() => Bytes} readKey
 * @param {KeyValue | null} base
 * @param {ReturnType<typeof valueField>} editor
 * @param {(key: Bytes) => void} onSaved
 */
function openEditor(title, heading, readKey, base, editor, onSaved) {
  const [problem, submit] = [h("div", "stack"), h("button", "button primary", "Save")];
  const initial = editor.read();
  const isDirty = () => editor.read() !== initial;
  /** The state that the user agrees to replace. */
  let expected = { key: readKey(), revision: base?.mod_revision ?? 0 };

  async function save() {
    const [key, value] = [readKey(), editor.read()];
    if (value === null) return patch(problem, notice("critical", BAD_HEX));
    const revision = key === expected.key ? expected.revision : 0;
    submit.disabled = editor.area.readOnly = true;
    const result = await attempt(call("keys/put", { key: encode(key), value: encode(value), mod_revision: revision }));
    submit.disabled = editor.area.readOnly = false;
    if (result instanceof ApiError) {
      return showWriteFailure(problem, result, "Saving again is safe: it cannot overwrite a newer value.");
    }
    const { succeeded, current } = result;
    const theirs = current && decode(current.value);
    if (succeeded || theirs === value) {
      dialog.close();
      toast(succeeded ? `Saved as revision ${count(result.revision)}.` : "The key already has this value.");
      return onSaved(key);
    }
    expected = { key, revision: current?.mod_revision ?? 0 };
    const what = current
      ? `Somebody else wrote this key at revision ${count(current.mod_revision)}.`
      : "This key has been deleted.";
    const warning = notice("warning", h("strong", null, "Not saved. "), what, " Saving now makes this change:");
    submit.textContent = current ? "Overwrite" : "Create again";
    patch(problem, warning, difference(theirs, value));
    problem.scrollIntoView({ block: "nearest" });
  }

  function mayDismiss() {
    if (!isDirty()) return true;
    const discard = button("Discard changes", () => dialog.close(), { class: "small danger" });
    patch(unsaved, h("span", "muted", "Your changes are not saved."), discard);
    return false;
  }

  const unsaved = h("div", "actions unsaved");
  const footer = [unsaved, button("Cancel", () => dialog.dismiss()), submit];
  const dialog = openDialog({
    title,
    body: [heading, editor.element, problem],
    footer,
    wide: true,
    onSubmit: save,
    mayDismiss,
  });
  addEventListener("beforeunload", (event) => isDirty() && event.preventDefault(), { signal: dialog.signal });
  editor.area.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit.click();
  });
}
