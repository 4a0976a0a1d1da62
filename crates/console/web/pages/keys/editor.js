// Creates and edits a key by compare-and-swap.

import { ApiError, attempt, call } from "../../core/api.js";
import { decode, encode, parseEscaped, toEscaped } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { keyspaceOf } from "../../core/keyspaces.js";
import { href } from "../../core/route.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { showWriteFailure } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { button, field, notice, textInput } from "../../ui/widgets.js";
import { difference } from "./difference.js";
import { BAD_HEX, valueField } from "./field.js";
/** @import { KeyValue } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { ValueField } from "./field.js" */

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
 * @param {ValueField} editor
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
    const name = keyspaceOf(key) ? "keyspaces/put" : "keys/put";
    const result = await attempt(call(name, { key: encode(key), value: encode(value), mod_revision: revision }));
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
