// The readable form of Kubernetes and gzip values. The server decodes them, as it does for the command line.

import { ApiError, attempt, call } from "../../core/api.js";
import { encode, fromText } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { difference } from "./difference.js";
/** @import { CallOptions } from "../../core/api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @typedef {{ value: Bytes | null, decoded: Bytes | null }} Version */

const SIGNATURES = ["k8s\0", "\x1f\x8b"];

/**
 * Adds the decoded form, if there is one. After a failure, such as on an older member, the bytes are still shown.
 * @param {Bytes} key
 * @param {Bytes | null} value the key's value at the revision, or its start
 * @param {number} revision
 * @param {CallOptions} options
 * @returns {Promise<Version>}
 */
export async function decodeVersion(key, value, revision, options) {
  if (!SIGNATURES.some((start) => value?.startsWith(start))) return { value, decoded: null };
  const result = await attempt(call("keys/decode", { key: encode(key), revision }, options));
  return { value, decoded: result instanceof ApiError || result.text === null ? null : fromText(result.text) };
}

/**
 * Compares the decoded forms. Null if there are none, or if they would hide that the bytes differ.
 * @param {Version} before
 * @param {Version} after
 */
export function decodedDifference(before, after) {
  const [old, fresh] = [before.decoded ?? before.value, after.decoded ?? after.value];
  if ((before.decoded ?? after.decoded) === null || old === fresh) return null;
  return [difference(old, fresh), h("small", null, "The values are compared in decoded form.")];
}
