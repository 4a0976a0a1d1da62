// Modal dialogs, which keep the keyboard focus inside themselves, and toasts.

import { h } from "../core/dom.js";
import { icon } from "./icons.js";
import { iconButton } from "./widgets.js";
/** @import { Child } from "../core/dom.js" */

const FOCUSABLE = "a[href], button:enabled, input:enabled, textarea:enabled, summary, [tabindex='0']";
const TOAST_MS = 10_000;

/**
 * Opens a dialog. Its `signal` is aborted when it closes.
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.body
 * @param {Child} [options.footer]
 * @param {boolean} [options.wide]
 * @param {() => unknown} [options.onSubmit]
 * @param {(() => boolean) | null} [options.mayDismiss] asked on Escape; null if the user cannot dismiss the dialog
 */
export function openDialog({ title, body, footer, wide = false, onSubmit, mayDismiss = () => true }) {
  const scope = new AbortController();
  /** @type {() => void} */
  const close = () => element.close();
  const dismiss = () => mayDismiss?.() && close();

  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    onSubmit?.();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (Array.from(document.querySelectorAll("dialog")).at(-1) !== element) return;
    if (event.key === "Escape") {
      event.preventDefault();
      dismiss();
    } else if (event.key === "Tab") {
      wrapFocus(element, event);
    }
  }

  function onclose() {
    scope.abort();
    element.remove();
  }

  const header = h("header", null, h("h2", null, title), mayDismiss && iconButton("close", "Close", dismiss));
  const form = h("form", { onsubmit }, header, h("div", "dialog-body", body), footer && h("footer", null, footer));
  const element = h("dialog", { class: wide ? "wide" : null, "aria-label": title, onclose }, form);
  // The focus leaves the dialog when its button is disabled, so the keys are handled for the whole document.
  document.addEventListener("keydown", onkeydown, { signal: scope.signal });
  document.body.append(element);
  element.showModal();
  return { close, dismiss, signal: scope.signal };
}

/**
 * @param {HTMLElement} container
 * @param {KeyboardEvent} event
 */
function wrapFocus(container, event) {
  const stops = Array.from(container.querySelectorAll(FOCUSABLE)).filter((stop) => stop.checkVisibility());
  if (event.shiftKey) stops.reverse();
  const isAtEnd = document.activeElement === stops.at(-1) || !container.contains(document.activeElement);
  if (isAtEnd && stops[0] instanceof HTMLElement) {
    event.preventDefault();
    stops[0].focus();
  }
}

/**
 * Reports the outcome of an action. A failure, or a toast that offers an action, stays until it is dismissed or replaced.
 * @param {Child} message
 * @param {{ action?: HTMLElement, failed?: boolean }} [options]
 */
export function toast(message, { action, failed = false } = {}) {
  /** @type {() => void} */
  const remove = () => element.remove();
  const tone = failed ? "critical" : "ok";
  const content = [icon(tone), h("span", null, message), action, iconButton("close", "Dismiss", remove)];
  const element = h("div", `toast ${tone}`, content);
  action?.addEventListener("click", remove);
  document.getElementById("toasts")?.replaceChildren(element);
  if (!action && !failed) setTimeout(remove, TOAST_MS);
}
