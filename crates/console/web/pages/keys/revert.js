// Reverts a prefix to an earlier revision or time. It applies exactly the preview that is on the screen.

import { ApiError, attempt, call } from "../../core/api.js";
import { decode, encode, parseEscaped, toEscaped } from "../../core/bytes.js";
import { h, patch } from "../../core/dom.js";
import { count, counted, dateTime, sentence } from "../../core/format.js";
import { scopes } from "../../core/poll.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { loading, state, showWriteFailure } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { badge, button, field, notice, stats, textInput } from "../../ui/widgets.js";
import { decodedDifference, decodeVersion } from "./decoded.js";
import { difference } from "./difference.js";
/** @import { Attribute, Calls, Difference, Preview, Progress, Reverted, Skipped } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { Version } from "./decoded.js" */
/** @typedef {Difference & { before: Version, after: Version }} DecodedDifference */

const ACTIONS = /** @type {const} */ ({
  create: ["ok", "Create"],
  update: ["info", "Update"],
  delete: ["critical", "Delete"],
});

/**
 * @param {Bytes} prefix
 * @param {number | null} revision
 * @param {() => void} onWrite
 */
export function revertPrefix(prefix, revision, onWrite) {
  const prefixInput = textInput({ class: "bytes", oninput: invalidate });
  const targetInput = textInput({
    placeholder: dateTime(Date.now()),
    required: true,
    autofocus: true,
    oninput: invalidate,
  });
  const [body, progress] = [h("div", "stack"), h("div", "stack")];
  const applyButton = button("Revert", apply, { class: "destructive", disabled: true });
  const inputs = h(
    "fieldset",
    "revert-form",
    field("Prefix", prefixInput),
    field("Revision or local time", targetInput),
    h("button", "button", "Preview"),
  );
  /** @type {Calls["revert/apply"][0] | null} */
  let plan = null;

  /** Forgets the preview, and returns the scope of the next one. */
  function invalidate() {
    plan = null;
    applyButton.disabled = true;
    applyButton.textContent = "Revert";
    patch(body);
    patch(progress);
    return previewScope();
  }

  async function preview() {
    const signal = invalidate();
    const target = parseTarget(targetInput.value.trim());
    if (!target)
      return patch(body, notice("critical", `Enter a revision, or a time such as ${targetInput.placeholder}.`));
    const request = { prefix: encode(parseEscaped(prefixInput.value)), ...target };
    patch(body, loading());
    const result = await attempt(
      call("revert/preview", request, { signal, onProgress: (step) => patch(body, loading(step)) }),
    );
    if (signal.aborted) return;
    if (result instanceof ApiError) return patch(body, notice("critical", sentence(result.message)));
    const sample = await decodeSample(result, signal);
    if (signal.aborted) return;
    const total = result.creates + result.updates + result.deletes;
    plan = {
      prefix: request.prefix,
      to_revision: result.to_revision,
      preview_revision: result.preview_revision,
      atomic: result.atomic,
    };
    applyButton.disabled = total === 0;
    if (total > 0) applyButton.textContent = `Revert ${counted(total, "key")}`;
    patch(body, previewView(result, sample, total));
  }

  async function apply() {
    if (!plan) return;
    applyButton.disabled = inputs.disabled = true;
    /** @param {Progress} [step] */
    const onProgress = (step) => patch(progress, loading(step));
    onProgress();
    const result = await attempt(call("revert/apply", plan, { signal: dialog.signal, onProgress }));
    inputs.disabled = false;
    onWrite();
    if (dialog.signal.aborted) {
      toast("The revert was interrupted and may be incomplete. Preview it again to continue.", { failed: true });
    } else if (result instanceof ApiError) {
      applyButton.disabled = false;
      applyButton.textContent = "Continue";
      showWriteFailure(progress, result, "Continuing is safe: it writes only what is still missing.");
    } else if (result.conflicts.count + result.lease_gone.count + result.leased.count + result.reserved.count > 0) {
      invalidate();
      patch(body, outcome(result));
    } else {
      dialog.close();
      toast(`Reverted ${counted(written(result), "key")} at revision ${count(result.revision)}.`);
    }
  }

  const footer = [button("Close", () => dialog.close()), applyButton];
  const dialog = openDialog({
    title: "Revert a prefix",
    body: [inputs, progress, body],
    footer,
    wide: true,
    onSubmit: preview,
  });
  const previewScope = scopes(dialog.signal);
  prefixInput.value = toEscaped(prefix);
  if (revision === null) {
    patch(
      body,
      h("p", "muted", "The earlier state is written as new revisions. Nothing changes until you confirm the preview."),
    );
  } else {
    targetInput.value = String(revision);
    preview();
  }
}

/** @param {string} text */
function parseTarget(text) {
  if (/^\d[\d,]{0,18}$/.test(text)) return { to_revision: Number(text.replaceAll(",", "")) };
  const isTime = /^\d{4}-\d\d-\d\d[ T]\d\d:\d\d/.test(text);
  const time = isTime ? Date.parse(text.replace(" ", "T").replace(" ", "")) : NaN;
  return time >= 0 ? { to_time: time } : null;
}

/** @param {Reverted} reverted */
const written = ({ created, updated, deleted, already_restored: earlier }) => created + updated + deleted + earlier;

/** @param {Skipped} skipped */
export function keyList({ count: total, keys }) {
  const more = total > keys.length && h("li", "muted", `and ${count(total - keys.length)} more`);
  const items = keys.map((key) => h("li", null, keyText(decode(key))));
  return h("ul", { class: "key-list", tabindex: 0 }, items, more);
}

/**
 * @param {Skipped} skipped
 * @param {string} reason
 */
export function skippedKeys(skipped, reason) {
  return skipped.count > 0 && [notice("warning", `${reason}: ${counted(skipped.count, "key")}.`), keyList(skipped)];
}

/** @param {Preview | Reverted} result */
function leftAlone(result) {
  const reserved = result.reserved.count;
  return [
    skippedKeys(result.lease_gone, "Not restored, because the lease has expired or was revoked"),
    skippedKeys(result.leased, "Left alone, because of a client's lease or session"),
    result.leased.count > 0 &&
      h("p", "muted", "These may be locks, held or released. Only their owners can safely write them."),
    reserved > 0 && notice("info", `Left alone: ${counted(reserved, "key")} of ZooKeeper or Consul clients.`),
  ];
}

/**
 * @param {Preview} preview
 * @param {AbortSignal} signal
 * @returns {Promise<DecodedDifference[]>}
 */
async function decodeSample(preview, signal) {
  const sample = [];
  for (const item of preview.sample) {
    const [current, restored] = [item.current, item.restored].map((value) => (value === null ? null : decode(value)));
    const [before, after] = await Promise.all([
      decodeVersion(decode(item.key), current, preview.preview_revision, { signal }),
      decodeVersion(decode(item.key), restored, preview.to_revision, { signal }),
    ]);
    sample.push({ ...item, before, after });
  }
  return sample;
}

/**
 * @param {Preview} preview
 * @param {DecodedDifference[]} sample
 * @param {number} total
 */
function previewView(preview, sample, total) {
  const when = preview.to_time === null ? "" : ` (${dateTime(preview.to_time)})`;
  const target = `revision ${count(preview.to_revision)}${when}`;
  const skipped = leftAlone(preview);
  if (total === 0) return [skipped, state("ok", "Nothing to revert", `There is nothing to write for ${target}.`)];
  const atomicity = preview.atomic
    ? `The state of ${target} is written in one transaction.`
    : `The state of ${target} is written in several transactions, so clients can see the steps between.`;
  return [
    stats([
      ["To create", count(preview.creates)],
      ["To update", count(preview.updates)],
      ["To delete", count(preview.deletes)],
    ]),
    notice(preview.atomic ? "info" : "warning", atomicity, " A change made after this preview is never overwritten."),
    skipped,
    attributeNotice(preview),
    h("div", "differences", sample.map((item, at) => differenceItem(item, at, preview.attributes?.listed ?? []))),
    total > preview.sample.length && h("p", "muted", `And ${counted(total - preview.sample.length, "more key")}.`),
  ];
}

/** @param {Attribute} attribute */
function attributeText({ name, current, restored }) {
  return current === null ? `${name}: ${restored}` : `${name}: from ${current} to ${restored}`;
}

/** @param {Preview} preview */
function attributeNotice({ attributes }) {
  if (!attributes?.updates) return null;
  const major = attributes.listed.filter((it) => it.current !== null && ["ACL", "mode", "flags"].includes(it.name));
  const items = major.map((it) => h("li", null, keyText(decode(it.key)), ` ${attributeText(it)}`));
  return notice("warning", `The ACL, mode or flags of ${counted(attributes.updates, "key")} will change.`, h("ul", null, items));
}

/**
 * @param {DecodedDifference} item
 * @param {number} position
 * @param {Attribute[]} attributes
 */
function differenceItem({ key, action, before, after, truncated }, position, attributes) {
  const [tone, label] = ACTIONS[action];
  const decoded = decodedDifference(before, after);
  return h(
    "details",
    { open: position === 0 },
    h("summary", null, badge(tone, label), keyText(decode(key))),
    attributes.filter((it) => it.key === key).map((it) => h("p", null, attributeText(it))),
    decoded ?? difference(before.value, after.value),
    truncated && !decoded && h("small", null, "Only the first 4 KiB of the values are compared here."),
  );
}

/** @param {Reverted} reverted */
function outcome(reverted) {
  const total = written(reverted);
  return [
    total > 0
      ? notice("ok", `Reverted ${counted(total, "key")}.`)
      : notice("warning", "Nothing was written. Preview again to see the current difference."),
    skippedKeys(reverted.conflicts, "Changed after the preview, and left alone"),
    leftAlone(reverted),
  ];
}
