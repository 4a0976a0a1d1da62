// Imports an exported file after a preview. Each key is a compare-and-swap against the preview, so an import is not
// atomic, but it never overwrites a later write and can be repeated.

import { ApiError, attempt, call, Code } from "../../core/api.js";
import { ArchiveError, LIMITS, MAX_FILE_BYTES, parseArchive } from "../../core/archive.js";
import { decode, encode, hasReservedPrefix, toEscaped } from "../../core/bytes.js";
import { h, mount, patch } from "../../core/dom.js";
import { count, counted, sentence, size } from "../../core/format.js";
import { scopes } from "../../core/poll.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { loading } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { badge, button, notice, stats } from "../../ui/widgets.js";
import { difference } from "./difference.js";
import { skippedKeys } from "./revert.js";
/** @import { Progress } from "../../api.js" */
/** @import { Pair } from "../../core/archive.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @typedef {Pair & { revision: number, current: Bytes | null }} Write `current` is kept only if it is shown */
/** @typedef {{ creates: Write[], updates: Write[], unchanged: number, leased: Pair[], denied: Pair[] }} Plan */
/** @typedef {{ signal: AbortSignal, onProgress: (progress: Progress) => void }} Task */

/** The keys of each kind that the preview lists. */
const SAMPLE = 20;

/**
 * @param {Bytes} prefix
 * @param {() => void} onWrite
 */
export function importKeys(prefix, onWrite) {
  const [body, fileName] = [h("div", "stack"), h("span", "muted")];
  const picker = h("input", { type: "file", hidden: true, onchange: choose });
  const chooser = button("Choose a file…", () => picker.click(), { autofocus: true });
  const overwrite = h("input", { type: "checkbox", onchange: updateButton });
  const submit = button("Import", apply, { class: "primary", disabled: true });
  /** @type {Pair[]} */
  let pairs = [];
  /** @type {Plan | null} */
  let plan = null;
  const writes = () => (plan ? plan.creates.concat(overwrite.checked ? plan.updates : []) : []);

  function updateButton() {
    submit.disabled = writes().length === 0;
    submit.textContent = submit.disabled ? "Import" : `Import ${counted(writes().length, "key")}`;
  }

  /**
   * Cancels the previous task and discards its preview.
   * @returns {Task}
   */
  function startTask() {
    [plan, overwrite.checked] = [null, false];
    updateButton();
    mount(body, loading());
    const signal = taskScope();
    return { signal, onProgress: (progress) => signal.aborted || patch(body, loading(progress)) };
  }

  async function choose() {
    const file = picker.files?.[0];
    picker.value = "";
    if (!file) return;
    patch(fileName, file.name);
    const { signal } = startTask();
    try {
      const parsed = await readFile(file, prefix);
      if (signal.aborted) return;
      pairs = parsed;
      await preview();
    } catch (error) {
      if (!(error instanceof ArchiveError)) throw error;
      if (!signal.aborted) mount(body, notice("critical", error.message, " Nothing was imported."));
    }
  }

  const retry = () => h("div", "actions", button("Preview again", preview));

  async function preview() {
    const task = startTask();
    const result = await attempt(compare(pairs, task));
    if (task.signal.aborted) return;
    if (result instanceof ApiError) return mount(body, notice("critical", sentence(result.message)), retry());
    plan = result;
    updateButton();
    mount(body, planView(plan, overwrite));
  }

  async function apply() {
    const chosen = writes();
    chooser.disabled = true;
    const { written, conflicts, failure } = await write(chosen, startTask());
    chooser.disabled = false;
    onWrite();
    if (written === chosen.length) {
      dialog.close();
      return toast(`Imported ${counted(written, "key")}.`);
    }
    const summary = [
      h("strong", null, `Imported ${count(written)} of ${counted(chosen.length, "key")}. `),
      failure && ["Stopped at ", keyText(failure.key), ": ", sentence(failure.error.message)],
      failure?.error.unanswered && " That key may have been written.",
      " Importing the file again is safe.",
    ];
    if (dialog.signal.aborted) return toast(summary, { failed: true });
    mount(body, notice("critical", summary), skipped(conflicts, "Skipped, because changed after the preview"), retry());
  }

  const help = `Reads an export of up to ${LIMITS}. Keys keep their names and are written one at a time.`;
  const dialog = openDialog({
    title: "Import keys",
    body: [h("p", null, help), h("div", "actions", chooser, fileName, picker), body],
    footer: [button("Close", () => dialog.close()), submit],
    wide: true,
  });
  const taskScope = scopes(dialog.signal);
  addEventListener("beforeunload", (event) => chooser.disabled && event.preventDefault(), { signal: dialog.signal });
}

/**
 * @param {File} file
 * @param {Bytes} prefix
 */
async function readFile(file, prefix) {
  if (file.size > MAX_FILE_BYTES) throw new ArchiveError(`The file is larger than ${size(MAX_FILE_BYTES)}.`);
  const content = await file.arrayBuffer().catch(() => null);
  if (!content) throw new ArchiveError("The file cannot be read.");
  const pairs = parseArchive(new Uint8Array(content));
  const outside = pairs.find(({ key }) => !key.startsWith(prefix));
  if (!outside) return pairs;
  const name = toEscaped(outside.key.slice(0, 256));
  throw new ArchiveError(`The key ${name} is outside this folder. Import the file from a folder that contains it.`);
}

/**
 * @param {Pair[]} pairs
 * @param {Task} task
 */
async function compare(pairs, { signal, onProgress }) {
  /** @type {Plan} */
  const plan = { creates: [], updates: [], unchanged: 0, leased: [], denied: [] };
  for (const [done, pair] of pairs.entries()) {
    onProgress({ step: "comparing keys", done, total: pairs.length });
    const got = await attempt(call("keys/get", { key: encode(pair.key) }, { signal }));
    if (got instanceof ApiError && got.code !== Code.PERMISSION_DENIED) throw got;
    if (got instanceof ApiError || !got.writable || hasReservedPrefix(pair.key)) plan.denied.push(pair);
    else if (pair.leased || got.found?.lease) plan.leased.push(pair);
    else if (!got.found) plan.creates.push({ ...pair, revision: 0, current: null });
    else if (decode(got.found.value) === pair.value) plan.unchanged++;
    else {
      const current = plan.updates.length < SAMPLE ? decode(got.found.value) : null;
      plan.updates.push({ ...pair, revision: got.found.mod_revision, current });
    }
  }
  return plan;
}

/**
 * Stops at the first error. Canceling waits for the write in flight, so that the count is exact.
 * @param {Write[]} writes
 * @param {Task} task
 */
async function write(writes, { signal, onProgress }) {
  let written = 0;
  const conflicts = [];
  for (const [done, { key, value, revision }] of writes.entries()) {
    if (signal.aborted) break;
    onProgress({ step: "writing keys", done, total: writes.length });
    const result = await attempt(call("keys/put", { key: encode(key), value: encode(value), mod_revision: revision }));
    if (result instanceof ApiError) return { written, conflicts, failure: { key, error: result } };
    if (result.succeeded) written++;
    else conflicts.push({ key });
  }
  return { written, conflicts, failure: null };
}

/**
 * @param {{ key: Bytes }[]} pairs
 * @param {string} reason
 */
function skipped(pairs, reason) {
  return skippedKeys({ count: pairs.length, keys: pairs.slice(0, SAMPLE).map(({ key }) => encode(key)) }, reason);
}

/**
 * @param {Plan} plan
 * @param {HTMLInputElement} overwrite
 */
function planView({ creates, updates, unchanged, leased, denied }, overwrite) {
  const items = [...updates.slice(0, SAMPLE), ...creates.slice(0, SAMPLE)].map(({ key, value, current }, position) => {
    const label = current === null ? badge("ok", "New") : badge("warning", "Different");
    return h("details", { open: position === 0 }, h("summary", null, label, keyText(key)), difference(current, value));
  });
  const more = creates.length + updates.length - items.length;
  return [
    stats([
      ["New", count(creates.length)],
      ["Different", count(updates.length)],
      ["Unchanged", count(unchanged)],
    ]),
    updates.length > 0 && h("label", "actions", overwrite, `Overwrite ${counted(updates.length, "existing key")}`),
    skipped(leased, "Skipped, because of a lease in the file or the cluster"),
    skipped(denied, "Skipped, because you may not write them"),
    items.length > 0 && h("div", "differences", items),
    more > 0 && h("p", "muted", `And ${counted(more, "more key")}.`),
  ];
}
