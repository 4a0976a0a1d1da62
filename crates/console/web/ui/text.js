// Shows keys, ranges and times. Bytes that would be invisible or misleading appear as highlighted escapes.

import { decode, prefixEnd, segments } from "../core/bytes.js";
import { h } from "../core/dom.js";
import { clock, dateTime } from "../core/format.js";
import { keyspaceOf } from "../core/keyspaces.js";
import { href } from "../core/route.js";
/** @import { Base64 } from "../api.js" */
/** @import { Bytes } from "../core/bytes.js" */

/** A longer key is cut in lists. */
const MAX_KEY_BYTES = 256;
/** The lookbehind keeps the search linear in a long run of spaces. */
const [TRAILING, BEFORE_NEWLINE] = [/(?<![ \t])([ \t]+)(?=\n|\/?$)/, /(?<![ \t])([ \t]+)(?=\n)/];

/**
 * @param {Bytes} bytes
 * @param {string} [kept] control characters that stay as they are
 * @returns {Node[]}
 */
export function visible(bytes, kept) {
  return segments(bytes, kept).flatMap(({ text, escaped }, index, all) => {
    if (escaped) return h("span", "escape", text);
    const endsLine = index === all.length - 1 || all[index + 1].text.startsWith("\\r");
    return text
      .split(endsLine ? TRAILING : BEFORE_NEWLINE)
      .map((part, position) => (position % 2 === 1 ? h("span", "trailing", new Text(part)) : new Text(part)));
  });
}

/** @param {Bytes} key */
export function keyText(key, maxBytes = MAX_KEY_BYTES) {
  const keyspace = keyspaceOf(key);
  const name = key.slice(keyspace?.prefix.length ?? 0);
  const label = keyspace ? h("span", "muted", `${keyspace.title.toLowerCase()}:`) : null;
  return h("span", "bytes", label, visible(name.slice(0, maxBytes)), name.length > maxBytes && h("span", "escape", "…"));
}

/** @param {Bytes} key */
export const keyLink = (key) => h("a", { href: href("keys", { key }) }, keyText(key));

/** @param {Bytes} prefix */
export function prefixLink(prefix) {
  return h("a", { href: href("keys", { prefix }) }, prefix === "" ? "All keys" : keyText(prefix));
}

/**
 * A range of keys as etcd gives it.
 * @param {{ key: Base64, range_end: Base64 }} range
 */
export function rangeText(range) {
  const [key, end] = [decode(range.key), decode(range.range_end)];
  /** @param {string} text */
  const word = (text) => h("span", "muted", text);
  if (end === "") return [keyLink(key)];
  if (end === "\0" && key <= "\0") return [prefixLink("")];
  if (end === prefixEnd(key)) return [word("prefix "), prefixLink(key)];
  return [word("from "), keyText(key), end !== "\0" && [word(" up to "), keyText(end)]];
}

/**
 * A local time, with its date and offset unless that is today.
 * @param {number | null} millis
 */
export function time(millis, alwaysFull = false) {
  if (millis === null) return unknown();
  const date = new Date(millis);
  const isToday = date.toDateString() === new Date().toDateString();
  const full = dateTime(millis);
  return h("time", { datetime: date.toJSON(), title: full }, isToday && !alwaysFull ? clock(millis) : full);
}

export const unknown = () => h("span", "muted", "–");
