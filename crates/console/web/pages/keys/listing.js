// One page of the keys and folders under a prefix, or of the results of a search.

import { call } from "../../core/api.js";
import { decode, encode, parseEscaped, toEscaped } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count, counted, size } from "../../core/format.js";
import { scopes } from "../../core/poll.js";
import { href } from "../../core/route.js";
import { icon } from "../../ui/icons.js";
import { live, staleNotice, state } from "../../ui/states.js";
import { keyText } from "../../ui/text.js";
import { badge, button, table, textInput } from "../../ui/widgets.js";
/** @import { Base64, Entry, Listing, Usage } from "../../api.js" */
/** @import { CallOptions } from "../../core/api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { Place } from "../keys.js" */

const PAGE_SIZE = 50;

/**
 * @param {Place} start
 * @param {AbortSignal} signal
 * @param {() => Usage | null} usage the sizes of the folders, once they are known
 * @param {(revision: number | null) => void} onLoad gets null after a failure
 */
export function listing(start, signal, usage, onLoad) {
  const body = h("div");
  const pageScope = scopes(signal);
  /**
   * The start of the page from which the user came to each page.
   * @type {Map<Bytes, Bytes>}
   */
  const previous = new Map();
  const input = textInput({
    type: "search",
    placeholder: "Search key names in this folder",
    "aria-label": "Search key names",
    "data-shortcut": "/",
  });
  let place = start;
  let view = open();

  function open() {
    input.value = toEscaped(place.search);
    return live(body, pageScope(), {
      load: (options) => loadPage(place, options),
      interval: ({ stale }) => (stale && place.search === "" ? 3000 : Infinity),
      onLoad: ({ revision }) => onLoad(revision),
      onError: () => onLoad(null),
      render: (page) => [staleNotice(page.stale), entries(page, place, usage()), pager(page)],
    });
  }

  /** @param {Listing} page */
  function pager({ entries: { length }, next }) {
    /** @param {Bytes} from */
    const go = (from) => (location.hash = href("keys", { ...place, from }));
    const back = previous.get(place.from);
    const forward = () => {
      if (next === null) return;
      previous.set(decode(next), place.from);
      go(decode(next));
    };
    const buttons = (next !== null || place.from !== "") && [
      button(back === undefined ? "First" : "Previous", () => go(back ?? ""), {
        class: "small",
        disabled: place.from === "",
      }),
      button("Next", forward, { class: "small", disabled: next === null }),
    ];
    const shown = place.search === "" ? counted(length, "entry", "entries") : counted(length, "match", "matches");
    const text = h("span", "muted", shown, buttons && " on this page");
    return (length > 0 || buttons) && h("footer", "pager", text, h("div", "actions", buttons));
  }

  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    const search = parseEscaped(input.value);
    if (search === place.search && place.from === "") view.refresh();
    else location.hash = href("keys", { prefix: place.prefix, search });
  }

  /** @param {Place} next */
  function navigate(next) {
    const was = place;
    place = next;
    if (place.search !== was.search) previous.clear();
    if (place.search !== was.search || place.from !== was.from) view = open();
    else view.draw();
  }

  const form = h("form", { class: "search", role: "search", onsubmit }, icon("search"), input);
  input.addEventListener("input", () => input.value === "" && place.search !== "" && form.requestSubmit());
  return { element: [form, body], navigate, refresh: () => view.refresh(), draw: () => view.draw() };
}

/**
 * Loads a page. The server may end one early, so empty pages are skipped, and short ones of a folder are filled.
 * @param {Place} place
 * @param {CallOptions} options
 * @returns {Promise<Listing>}
 */
async function loadPage({ prefix, search, from }, options) {
  /**
   * @param {Base64 | null} start
   * @param {number} limit
   */
  function fetchPage(start, limit) {
    const request = { prefix: encode(prefix), from: start, limit };
    if (search === "") return call("keys/list", request, options);
    return call("keys/search", { ...request, contains: encode(search) }, options);
  }
  const page = await fetchPage(from === "" ? null : encode(from), PAGE_SIZE);
  while (page.next !== null && page.entries.length < (search === "" ? PAGE_SIZE : 1)) {
    const more = await fetchPage(page.next, PAGE_SIZE - page.entries.length);
    page.entries.push(...more.entries);
    page.next = more.next;
    page.stale ||= more.stale;
  }
  return page;
}

/**
 * @param {Listing} page
 * @param {Place} place
 * @param {Usage | null} usage
 */
function entries(page, place, usage) {
  if (page.entries.length === 0) {
    if (place.from !== "") return state("folder", "No more keys");
    if (place.search !== "")
      return state("search", "No matching keys", "The search is case-sensitive and ignores values.");
    return state("folder", "No keys here", "There are none with this prefix, or you may not read them.");
  }
  const folders = new Map(usage?.rows.filter((row) => !row.is_key).map((row) => [row.prefix, row]));
  /** @param {Entry} entry */
  function name({ key: blob, folder, lease }) {
    const key = decode(blob);
    const target = href("keys", folder ? { prefix: key } : { ...place, key });
    const label =
      key === place.prefix ? h("span", "muted", "(the prefix itself)") : keyText(key.slice(place.prefix.length));
    const link = h("a", { href: target, "data-row": true }, icon(folder ? "folder" : "file"), label);
    return h("div", "entry", link, lease !== null && badge("neutral", "lease"));
  }
  /** @param {Entry} entry */
  const keys = ({ key, folder }) => {
    const row = folder && folders.get(key);
    return row && count(row.keys);
  };
  /** @param {Entry} entry */
  const bytes = ({ key, folder, value_bytes: valueBytes }) => {
    const total = folder ? folders.get(key)?.live_bytes : valueBytes;
    return total !== undefined && size(total);
  };
  return table(
    [
      { title: "Name", cell: name },
      { title: "Keys", class: "number muted", cell: keys },
      { title: "Size", class: "number muted", cell: bytes },
    ],
    page.entries,
    ({ key, folder }) => ({ "data-key": `${folder} ${key}`, "aria-current": !folder && decode(key) === place.key }),
  );
}
