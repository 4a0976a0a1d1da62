// Creates and edits a key by compare-and-swap.

import { ApiError, attempt, call } from "../../core/api.js";
import { decode, encode, parseEscaped, toEscaped } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count } from "../../core/format.js";
import { jsonError, resemblesJson } from "../../core/json.js";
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

/** The longest lease that etcd grants, in seconds. */
const MAX_TTL = 9_000_000_000;
/** A larger value is compared only when the user pauses typing. */
const [INSTANT_REVIEW_BYTES, REVIEW_DELAY_MS] = [16 * 1024, 300];

/**
 * @param {Bytes} prefix
 * @param {() => void} onWrite
 */
export function createKey(prefix, onWrite) {
  const input = textInput({ class: "bytes", required: true, autofocus: true });
  input.value = toEscaped(prefix);
  const ttl = h("input", { type: "number", min: 1, max: MAX_TTL, step: 1, placeholder: "None" });
  const heading = [
    h("div", "new-key", field("Key", input), field("TTL in seconds", ttl)),
    h("small", null, "Write any byte as \\xNN, and a backslash as \\\\. A key is deleted when its TTL expires."),
  ];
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
    () => (ttl.value === "" ? null : ttl.valueAsNumber),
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
 * @param {() => number | null} [readTtl]
 */
function openEditor(title, heading, readKey, base, editor, onSaved, readTtl = () => null) {
  const [problem, submit] = [h("div", "stack"), h("button", "button primary", "Save")];
  const initial = editor.read();
  const isDirty = () => editor.read() !== initial;
  /** The state that the user agrees to replace. */
  let expected = { key: readKey(), revision: base?.mod_revision ?? 0, value: base && decode(base.value) };
  const changes = h("div", "stack");
  let action = "Save";
  let reviewTimer = 0;

  /** Shows what saving would change, and warns if that breaks JSON. */
  function review() {
    const [before, value] = [expected.value, editor.read()];
    const wasJson = before !== null && /^\s*[{[]/.test(before) && jsonError(before) === null;
    const error = value !== null && (wasJson || resemblesJson(value)) && jsonError(value);
    submit.textContent = error ? `${action} anyway` : action;
    patch(
      changes,
      error && notice("warning", h("strong", null, "The value is not valid JSON. "), `${error}.`),
      value !== null && value !== before && (before !== null || base !== null) && difference(before, value),
    );
  }

  function onInput() {
    clearTimeout(reviewTimer);
    if (editor.area.value.length <= INSTANT_REVIEW_BYTES) review();
    else reviewTimer = setTimeout(review, REVIEW_DELAY_MS);
  }

  /** A conflict no longer applies once the user has chosen another key. */
  function onRename() {
    if (readKey() === expected.key) return;
    [expected, action] = [{ key: readKey(), revision: 0, value: null }, "Save"];
    patch(problem);
    review();
  }

  async function save() {
    const [key, value, ttl] = [readKey(), editor.read(), readTtl()];
    if (value === null) return patch(problem, notice("critical", BAD_HEX));
    const revision = key === expected.key ? expected.revision : 0;
    submit.disabled = editor.area.readOnly = true;
    const name = keyspaceOf(key) ? "keyspaces/put" : "keys/put";
    const pair = { key: encode(key), value: encode(value) };
    const result = await attempt(
      ttl === null ? call(name, { ...pair, mod_revision: revision }) : call("keys/create", { ...pair, ttl }),
    );
    submit.disabled = editor.area.readOnly = false;
    if (result instanceof ApiError) {
      return showWriteFailure(problem, result, "Saving again is safe: it cannot overwrite a newer value.");
    }
    const { succeeded, current } = result;
    if (!succeeded && ttl !== null) {
      const exists = current?.lease ? "This key already exists and has a TTL." : "This key already exists.";
      return patch(problem, notice("critical", `${exists} A TTL can be set only on a new key.`));
    }
    const theirs = current && decode(current.value);
    if (succeeded || theirs === value) {
      dialog.close();
      toast(succeeded ? `Saved as revision ${count(result.revision)}.` : "The key already has this value.");
      return onSaved(key);
    }
    expected = { key, revision: current?.mod_revision ?? 0, value: theirs };
    const what = current
      ? `Somebody else wrote this key at revision ${count(current.mod_revision)}.`
      : "This key has been deleted.";
    const warning = notice("warning", h("strong", null, "Not saved. "), what, " Saving now makes this change:");
    action = current ? "Overwrite" : "Create again";
    patch(problem, warning);
    review();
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
    body: [heading, editor.element, problem, changes],
    footer,
    wide: true,
    onSubmit: save,
    mayDismiss,
  });
  review();
  editor.area.addEventListener("input", onInput);
  heading.forEach((element) => element.addEventListener("input", onRename));
  addEventListener("beforeunload", (event) => isDirty() && event.preventDefault(), { signal: dialog.signal });
  editor.area.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) submit.click();
  });
}
