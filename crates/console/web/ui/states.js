// What a view shows while it has no data, and `live`, which loads a view and keeps it up to date.

import { ApiError, attempt, Code } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { clock, count, sentence } from "../core/format.js";
import { monitor } from "../core/monitor.js";
import { poll } from "../core/poll.js";
import { toast } from "./dialog.js";
import { icon } from "./icons.js";
import { button, notice, withCode } from "./widgets.js";
/** @import { Missing, Progress } from "../api.js" */
/** @import { CallOptions } from "../core/api.js" */
/** @import { Child } from "../core/dom.js" */
/** @import { IconName } from "./icons.js" */

const RETRY_MS = 3000;

/**
 * @param {IconName} name
 * @param {string} title
 * @param {string} [text]
 * @param {Child} [action]
 */
export function state(name, title, text, action) {
  return h("div", "state", icon(name), h("h3", null, title), text && h("p", null, withCode(text)), action);
}

/** @param {Progress} [progress] */
export function loading(progress) {
  const content = progress?.step ? progressBar(progress) : [h("i"), h("i"), h("i")];
  return h("div", { class: "loading", role: "status", "aria-label": "Loading" }, content);
}

/** @param {Progress} progress */
export function progressBar({ step, done, total }) {
  const amount = total ? `${count(done)} of ${count(total)}` : done > 0 && count(done);
  const label = h("p", "muted", sentence(step || "working on it").slice(0, -1), "… ", amount);
  return h("div", "progress", label, h("progress", total ? { max: total, value: done } : null));
}

/**
 * @param {ApiError} error
 * @param {() => void} [retry]
 */
export function failure(error, retry) {
  const text = sentence(error.message);
  if (error.code === Code.PERMISSION_DENIED) return state("lock", "You do not have access", text);
  if (error.unanswered) {
    const title = error.code === Code.NO_CONNECTION ? "Cannot reach the server" : "The cluster is unavailable";
    return state("warning", title, `${text} The console keeps trying.`);
  }
  return state("critical", "The request failed", text, retry && button("Try again", retry));
}

/**
 * Says why a write failed: in its dialog, or in a toast if the user has closed that meanwhile.
 * @param {HTMLElement} place
 * @param {ApiError} error
 * @param {string} advice what to do if it may have happened nevertheless
 */
export function showWriteFailure(place, error, advice) {
  const reason = [error.unanswered && h("strong", null, "The outcome is unknown. "), sentence(error.message)];
  if (place.isConnected) patch(place, notice("critical", reason, error.unanswered && ` ${advice}`));
  else toast(reason, { failed: true });
}

/** @param {boolean} stale */
export function staleNotice(stale) {
  return stale && notice("warning", "No leader has confirmed this data, so it may be out of date.");
}

/** @param {Missing[]} missing */
export function missingNotice(missing) {
  const members = missing.map(({ member, error }) => `${member} (${error})`).join(", ");
  return missing.length > 0 && notice("warning", `Not included: ${members}.`);
}

/**
 * Loads data into `body` until the signal is aborted. After a failure the last data stays, marked as old.
 * @template T
 * @param {HTMLElement} body
 * @param {AbortSignal} signal
 * @param {object} view
 * @param {(options: CallOptions) => Promise<T>} view.load
 * @param {(data: T) => Child} view.render
 * @param {(data: T, tookMs: number) => number} [view.interval] without it, the data is loaded only on request
 * @param {(data: T) => void} [view.onLoad]
 * @param {() => void} [view.onError]
 */
export function live(body, signal, { load, render, interval, onLoad, onError }) {
  /** @type {{ data: T, time: number } | null} */
  let last = null;
  /** @type {ApiError | null} */
  let error = null;

  function draw() {
    if (signal.aborted) return;
    // The banner above the page already reports a lost server.
    const problem = monitor.error ? null : error;
    const note = last && problem && `Not updated since ${clock(last.time)}. ${sentence(problem.message)}`;
    if (last) patch(body, note && notice("warning", note), render(last.data));
    else patch(body, error ? failure(error, refresh) : loading());
  }

  const refresh = poll(signal, async (round) => {
    const started = performance.now();
    /** @param {Progress} progress */
    const onProgress = (progress) => last || error || patch(body, loading(progress));
    const result = await attempt(load({ signal: round, onProgress }));
    if (round.aborted) return 0;
    if (result instanceof ApiError) {
      error = result;
      if (error.code === Code.PERMISSION_DENIED) last = null;
      onError?.();
      draw();
      return error.unanswered || error.code === Code.RESOURCE_EXHAUSTED || last ? RETRY_MS : Infinity;
    }
    [last, error] = [{ data: result, time: Date.now() }, null];
    onLoad?.(result);
    draw();
    return interval?.(result, performance.now() - started) ?? Infinity;
  });
  patch(body, loading());
  return { refresh, draw };
}
