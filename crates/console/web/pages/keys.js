// The Keys page: a folder's listing beside the selected key or the folder's summary. It follows changes with one
// long poll.

import { ApiError, attempt, call } from "../core/api.js";
import { encode, parentOf } from "../core/bytes.js";
import { h, mount, patch } from "../core/dom.js";
import { keyspaceOf, KEYSPACES } from "../core/keyspaces.js";
import { poll, scopes } from "../core/poll.js";
import { href } from "../core/route.js";
import { session } from "../core/session.js";
import { icon } from "../ui/icons.js";
import { revealPanel, showInPanel } from "../ui/split.js";
import { keyText } from "../ui/text.js";
import { button, pageHeader } from "../ui/widgets.js";
import { keyPanel } from "./keys/detail.js";
import { createKey } from "./keys/editor.js";
import { folderPanel } from "./keys/folder.js";
import { listing } from "./keys/listing.js";
/** @import { Bytes } from "../core/bytes.js" */
/** @import { Route } from "../core/route.js" */
/** @import { Section } from "../ui/shell.js" */
/** @typedef {{ prefix: Bytes, search: Bytes, from: Bytes, key: Bytes }} Place what the address says */

/** Under heavy writes, the page is updated this often. */
const THROTTLE_MS = 1000;

/** @type {Section["open"]} */
export function keysPage(route, signal) {
  const [crumbs, side] = [h("nav", { class: "crumbs", "aria-label": "Folder" }), h("div", "side")];
  const [folderScope, keyScope] = [scopes(signal), scopes(signal)];
  const browser = h("section", { class: "card browser", "aria-label": "Keys", tabindex: -1, onclick: savePosition });
  const creation = h("div");
  const tabs = h("nav", { class: "tabs", "aria-label": "Keyspace" });
  /**
   * Where the user left each folder: the row that was opened, and the scroll position.
   * @type {Map<Bytes, { row: string, top: number }>}
   */
  const positions = new Map();
  let needsRestore = false;
  let place = placeOf(route);
  let folder = openFolder();
  let selected = openKey();

  function openFolder() {
    const scope = folderScope();
    const { prefix } = place;
    let isWatching = false;
    offerCreate(false);
    const panel = folderPanel(prefix, scope, () => list.draw(), onWrite, offerCreate);
    // Sizes and changes wait for the listing, which is what the user is waiting for.
    const list = listing(place, scope, panel.usage, (revision) => {
      panel.measure();
      // The rows are drawn after this callback.
      if (needsRestore) queueMicrotask(restorePosition);
      if (isWatching || revision === null) return;
      isWatching = true;
      watch(prefix, revision, scope, (changedAt) => {
        if (place.search === "") list.refresh();
        if (changedAt !== null) panel.changed(changedAt);
        selected?.refresh();
      });
    });
    patch(tabs, keyspaceLinks(prefix));
    patch(crumbs, breadcrumbs(prefix));
    mount(browser, list.element);
    return { list, panel };
  }

  /** @param {boolean} writable */
  function offerCreate(writable) {
    const attributes = { class: "primary", "data-shortcut": "n" };
    patch(creation, writable && button([icon("plus"), "New key"], () => createKey(place.prefix, onWrite), attributes));
  }

  function openKey() {
    const scope = keyScope();
    const panel = place.key === "" ? null : keyPanel(place.key, hrefOf({ ...place, key: "" }), scope, onWrite);
    showInPanel(side, panel?.element ?? folder.panel.element);
    side.classList.toggle("selected", panel !== null);
    return panel;
  }

  /** @param {MouseEvent} event */
  function savePosition({ target }) {
    const row = target instanceof Element && target.closest("[data-row]")?.getAttribute("href");
    if (row) positions.set(place.prefix, { row, top: scrollY });
  }

  /** Returns to the row from which the user left this folder, or else to its first row. */
  function restorePosition() {
    needsRestore = false;
    const saved = positions.get(place.prefix);
    const rows = Array.from(browser.querySelectorAll("a"));
    const row = rows.find((link) => link.getAttribute("href") === saved?.row);
    if (saved && row && place.key === "") scrollTo(0, saved.top);
    const isFocusFree = document.activeElement === document.body || crumbs.contains(document.activeElement);
    if (isFocusFree) (row ?? rows[0] ?? browser).focus({ preventScroll: true });
  }

  /** The user has changed something. */
  function onWrite() {
    folder.list.refresh();
    (selected ?? folder.panel).refresh();
  }

  /** @param {Route} next */
  function navigate(next) {
    const was = place;
    place = placeOf(next);
    if (place.prefix !== was.prefix) {
      scrollTo(0, 0);
      needsRestore = true;
      folder = openFolder();
      selected = openKey();
      return;
    }
    folder.list.navigate(place);
    if (place.key === was.key) return;
    selected = openKey();
    if (selected) revealPanel(side);
    else restorePosition();
  }

  const header = pageHeader("Keys", "Browse, edit and restore the keys that you may read.", creation);
  const element = h("div", "page", header, session.is_root && tabs, crumbs, h("div", "keys", browser, side));
  return { element, navigate };
}

/**
 * @param {Route} route
 * @returns {Place}
 */
function placeOf({ params }) {
  const [prefix = "", search = "", from = "", key = ""] = ["prefix", "search", "from", "key"].map((name) =>
    params.get(name),
  );
  // A link to a key alone opens its folder.
  const isInside = key.startsWith(prefix) && (key === "" || prefix !== "" || search !== "");
  return { prefix: isInside || key === "" ? prefix : parentOf(key), search, from, key };
}

/** @param {Place} place */
const hrefOf = (place) => href("keys", place);

/** @param {Bytes} prefix */
function keyspaceLinks(prefix) {
  const current = keyspaceOf(prefix)?.root ?? "";
  return [{ title: "etcd", root: "" }, ...KEYSPACES].map(({ title, root }) =>
    h("a", { href: href("keys", { prefix: root }), "aria-current": root === current ? "page" : null }, title),
  );
}

/** @param {Bytes} prefix */
function breadcrumbs(prefix) {
  const chain = [prefix];
  while (chain[0] !== (keyspaceOf(prefix)?.root ?? "")) chain.unshift(parentOf(chain[0]));
  return chain.map((folder, depth) => {
    const attributes = {
      href: href("keys", { prefix: folder }),
      "aria-current": folder === prefix ? "location" : null,
      "data-shortcut": depth === chain.length - 2 ? "u" : null,
    };
    return h("a", attributes, depth === 0 ? "All keys" : keyText(folder.slice(chain[depth - 1].length)));
  });
}

/**
 * Calls `onWake` after each change under the prefix, and also when a wait has ended or failed without one.
 * @param {Bytes} prefix
 * @param {number} revision
 * @param {AbortSignal} signal
 * @param {(changedAt: number | null) => void} onWake
 */
function watch(prefix, revision, signal, onWake) {
  let known = revision;
  poll(signal, async (round) => {
    const waited = await attempt(
      call("keys/wait", { prefix: encode(prefix), after_revision: known }, { signal: round }),
    );
    if (round.aborted) return 0;
    onWake(!(waited instanceof ApiError) && waited.changed ? waited.revision : null);
    if (waited instanceof ApiError) return 3 * THROTTLE_MS;
    known = waited.revision;
    return THROTTLE_MS;
  });
}
