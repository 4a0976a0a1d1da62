// Keys and values are arbitrary bytes. The console holds them as `Bytes`: strings with one character, from U+0000 to
// U+00FF, for each byte. Prefixes, slices and comparisons are then ordinary string operations.

/** @import { Base64 } from "../api.js" */
/** @typedef {string} Bytes */

/** Characters that are invisible, look like a plain space, or change the direction of text. */
export const HIDDEN = /[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]|(?! )\p{Zs}/gu;

/** The well-formed multi-byte sequences of UTF-8 (RFC 3629, section 4). */
const SEQUENCES = [
  /[\xc2-\xdf][\x80-\xbf]/,
  /\xe0[\xa0-\xbf][\x80-\xbf]/,
  /[\xe1-\xec\xee\xef][\x80-\xbf]{2}/,
  /\xed[\x80-\x9f][\x80-\xbf]/,
  /\xf0[\x90-\xbf][\x80-\xbf]{2}/,
  /[\xf1-\xf3][\x80-\xbf]{3}/,
  /\xf4[\x80-\x8f][\x80-\xbf]{2}/,
];
const SEQUENCE = SEQUENCES.map(({ source }) => source).join("|");
/** Printable ASCII, a multi-byte character, or any other byte. */
const TOKEN = new RegExp(`([ -~]+)|(${SEQUENCE})|[^]`, "g");

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * @param {Base64} blob
 * @returns {Bytes}
 */
export const decode = (blob) => atob(blob);

/** @param {Bytes} bytes */
export const encode = (bytes) => /** @type {Base64} */ (btoa(bytes));

/** @param {Bytes} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let index = 0; index < bytes.length; index++) array[index] = bytes.charCodeAt(index);
  return array;
}

/**
 * @param {Uint8Array} array
 * @returns {Bytes}
 */
export const fromArray = (array) => Array.from(array, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text */
export const fromText = (text) => fromArray(new TextEncoder().encode(text));

/**
 * The text that the bytes encode, or null if they are not UTF-8.
 * @param {Bytes} bytes
 */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/**
 * Whether the bytes are UTF-8 without control characters other than tabs and line ends.
 * @param {Bytes} bytes
 */
export const isText = (bytes) => !/[^\t\n\r -~\x80-\xff]/.test(bytes) && toText(bytes) !== null;

/** @param {Bytes} byte */
export const hexByte = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** @param {string} digits */
export const byteFromHex = (digits) => String.fromCharCode(parseInt(digits, 16));

/**
 * The visible form of a hidden character.
 * @param {string} character
 */
export function escapeCharacter(character) {
  const named = { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[character];
  const point = character.codePointAt(0) ?? 0;
  return named ?? (point < 0x80 ? `\\x${hexByte(character)}` : `\\u{${point.toString(16)}}`);
}

/**
 * Splits bytes into readable text and the escapes of hidden characters and invalid UTF-8.
 * @param {Bytes} bytes
 * @param {string} [kept] control characters that stay as they are
 */
export function segments(bytes, kept = "") {
  /** @type {{ text: string, escaped: boolean }[]} */
  const parts = [];
  for (const [token, ascii, sequence] of bytes.matchAll(TOKEN)) {
    const character = sequence ? (toText(sequence) ?? "") : token;
    let text = character;
    if (!ascii && !kept.includes(token)) {
      const isInvalid = !sequence && token >= "\x80";
      text = isInvalid ? `\\x${hexByte(token)}` : character.replace(HIDDEN, escapeCharacter);
    }
    const [escaped, last] = [text !== character, parts.at(-1)];
    if (last?.escaped === escaped) last.text += text;
    else parts.push({ text, escaped });
  }
  return parts;
}

/**
 * Bytes as one line of text, which `parseEscaped` turns into the same bytes.
 * @param {Bytes} bytes
 */
export function toEscaped(bytes) {
  return segments(bytes)
    .map(({ text, escaped }) => (escaped ? text : text.replaceAll("\\", "\\\\")))
    .join("");
}

/**
 * Reads text with the escapes `\\`, `\n`, `\r`, `\t`, `\xNN` and `\u{N}`. Any other backslash stands for itself.
 * @param {string} text
 * @returns {Bytes}
 */
export function parseEscaped(text) {
  /** @type {Record<string, string>} */
  const named = { "\\": "\\", n: "\n", r: "\r", t: "\t" };
  const escape = /\\(?:([\\nrt])|x([0-9a-fA-F]{2})|u\{((?:10|[0-9a-fA-F])?[0-9a-fA-F]{1,4})\})/g;
  return fromText(text).replace(escape, (_, name, byte, point) => {
    if (name) return named[name];
    return byte ? byteFromHex(byte) : fromText(String.fromCodePoint(parseInt(point, 16)));
  });
}

/**
 * Pairs of hexadecimal digits, 16 on each line.
 * @param {Bytes} bytes
 */
export function toHex(bytes) {
  return (bytes.match(/[^]{1,16}/g) ?? []).map((line) => Array.from(line, hexByte).join(" ")).join("\n");
}

/**
 * The inverse of `toHex`, ignoring white space. Null if the text is anything else.
 * @param {string} text
 */
export function parseHex(text) {
  const digits = text.replace(/\s/g, "");
  return digits.length % 2 === 0 && !/[^0-9a-f]/i.test(digits) ? digits.replace(/../g, byteFromHex) : null;
}

/**
 * Whether a key has the prefix that is read-only once ZooKeeper or Consul clients have used the cluster.
 * @param {Bytes} key
 */
export const hasReservedPrefix = (key) => key.startsWith("__quorate/");

/**
 * The folder that contains a key or another folder. As in the API, a leading slash is not a folder, and a NUL
 * ends a folder of the ZooKeeper tree.
 * @param {Bytes} key
 */
export function parentOf(key) {
  const rest = key.slice(0, -1);
  const separator = Math.max(rest.lastIndexOf("/"), hasReservedPrefix(key) ? rest.lastIndexOf("\0") : -1);
  return separator > 0 ? key.slice(0, separator + 1) : "";
}

/**
 * The end of the range of keys with this prefix, as etcd's clients compute it.
 * @param {Bytes} prefix
 */
export function prefixEnd(prefix) {
  let length = prefix.length;
  while (prefix[length - 1] === "\xff") length--;
  return length === 0 ? "\0" : prefix.slice(0, length - 1) + String.fromCharCode(prefix.charCodeAt(length - 1) + 1);
}
