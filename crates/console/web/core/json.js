// Indents JSON token by token. Parsing and printing it would round large numbers and drop repeated names.

import { toText } from "./bytes.js";
/** @import { Bytes } from "./bytes.js" */
/** @typedef {{ kind: "name" | "string" | "literal" | "layout", bytes: Bytes }} JsonToken */

const MAX_BYTES = 256 * 1024;
const MAX_INDENT = 32;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^ \t\r\n{}[\],:]+/g;

/**
 * The tokens of an indented JSON object or array. Null for any other value, and for a very large one.
 * @param {Bytes} bytes
 */
export function formatJson(bytes) {
  if (bytes.length > MAX_BYTES || !/^\s*[{[]/.test(bytes)) return null;
  try {
    JSON.parse(toText(bytes) ?? "");
  } catch {
    return null;
  }
  const tokens = bytes.match(TOKEN) ?? [];
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  return tokens.map(
    /** @returns {JsonToken} */
    (token, index) => {
      const [previous, next] = [tokens[index - 1], tokens[index + 1]];
      switch (token) {
        case "{":
        case "[":
          depth++;
          return { kind: "layout", bytes: next === "}" || next === "]" ? token : token + newLine() };
        case "}":
        case "]":
          depth--;
          return { kind: "layout", bytes: previous === "{" || previous === "[" ? token : newLine() + token };
        case ",":
          return { kind: "layout", bytes: token + newLine() };
        case ":":
          return { kind: "layout", bytes: ": " };
        default:
          return { kind: next === ":" ? "name" : token.startsWith('"') ? "string" : "literal", bytes: token };
      }
    },
  );
}

/**
 * Why the bytes are not JSON, or null if they are.
 * @param {Bytes} bytes
 */
export function jsonError(bytes) {
  const text = toText(bytes);
  if (text === null) return "It is not UTF-8";
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return /** @type {Error} */ (error).message;
  }
}

/**
 * Whether the bytes begin like a JSON object or array, and not like a `{{template}}` or an INI `[section]`.
 * @param {Bytes} bytes
 */
export const resemblesJson = (bytes) => /^\s*(?:\{(?![{%])|\[[\s[]*[{"\]\d-])/.test(bytes);
