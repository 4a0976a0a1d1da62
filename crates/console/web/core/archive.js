// The file format of export and import. It is a subset of what `quorate get --prefix -o json` prints:
// `{"header": {"revision": N}, "kvs": [{"key": BASE64, "value": BASE64}]}`.

import { encode } from "./bytes.js";
import { count, size } from "./format.js";
/** @import { Bytes } from "./bytes.js" */
/** @typedef {{ key: Bytes, value: Bytes, leased: boolean }} Pair */

/** The browser holds all keys in memory, and imports them one at a time. */
export const [MAX_KEYS, MAX_BYTES] = [10_000, 16 << 20];
/** Leaves space for base64, indentation and UTF-16. */
export const MAX_FILE_BYTES = 4 * MAX_BYTES;
export const LIMITS = `${count(MAX_KEYS)} keys and ${size(MAX_BYTES)}`;

const FIELDS = ["key", "value", "create_revision", "mod_revision", "version", "lease"];

/** A file that cannot be imported. The message is for the user. */
export class ArchiveError extends Error {}

/** @param {Pair[]} pairs */
export const sizeOf = (pairs) => pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);

/** @param {Pair[]} pairs */
export const exceedsLimits = (pairs) => pairs.length > MAX_KEYS || sizeOf(pairs) > MAX_BYTES;

/**
 * @param {number} revision
 * @param {Pair[]} pairs
 */
export function formatArchive(revision, pairs) {
  const kvs = pairs.map(({ key, value }) => ({ key: encode(key), value: encode(value) }));
  return `${JSON.stringify({ header: { revision }, kvs }, null, 2)}\n`;
}

/**
 * @param {Uint8Array} content
 * @returns {Pair[]}
 * @throws {ArchiveError}
 */
export function parseArchive(content) {
  const { kvs, more } = parseJson(content) ?? {};
  if (!Array.isArray(kvs)) throw new ArchiveError('The file is not an export: it has no "kvs" list.');
  const pairs = kvs.map((entry, index) => parseEntry(entry, `Entry ${index + 1}`));
  if (exceedsLimits(pairs)) throw new ArchiveError(`An import is limited to ${LIMITS}.`);
  const positions = new Map();
  for (const [index, { key }] of pairs.entries()) {
    if (positions.has(key)) throw new ArchiveError(`Entries ${positions.get(key)} and ${index + 1} have the same key.`);
    positions.set(key, index + 1);
  }
  if (more) throw new ArchiveError("The file is incomplete: it was written with --limit.");
  if (kvs.length > 0 && !kvs.some((entry) => "value" in entry)) {
    throw new ArchiveError("The file has no values. It may have been written with --keys-only.");
  }
  return pairs;
}

/** @param {Uint8Array} content */
function parseJson(content) {
  // Windows PowerShell redirects output as UTF-16 with a byte order mark.
  const encoding = { 0xff: "utf-16le", 0xfe: "utf-16be" }[content[0]] ?? "utf-8";
  const text = new TextDecoder(encoding).decode(content);
  if (text.trim() === "") throw new ArchiveError("The file is empty.");
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new ArchiveError(`The file is not valid JSON: ${/** @type {Error} */ (error).message}.`);
  }
}

/**
 * @param {any} entry
 * @param {string} label
 * @returns {Pair}
 */
function parseEntry(entry, label) {
  if (!entry?.key) throw new ArchiveError(`${label} has no "key".`);
  // etcd omits an empty value, so a misspelled "value" would otherwise be imported as empty.
  const unknown = Object.keys(entry).find((name) => !FIELDS.includes(name));
  if (unknown !== undefined) throw new ArchiveError(`${label} has the unknown field "${unknown.slice(0, 40)}".`);
  const [key, value] = ["key", "value"].map((name) => {
    const bytes = name in entry ? parseBase64(entry[name]) : "";
    if (bytes === null) throw new ArchiveError(`${label}: "${name}" must be a base64 string.`);
    return bytes;
  });
  return { key, value, leased: Number(entry.lease ?? 0) !== 0 };
}

/**
 * Accepts only canonical base64. `atob` alone would also turn most plain words into bytes.
 * @param {unknown} text
 */
function parseBase64(text) {
  try {
    const bytes = atob(String(text));
    return btoa(bytes) === text ? bytes : null;
  } catch {
    return null;
  }
}
