// Addresses of the form `#/PAGE?NAME=VALUE`. Values are bytes, percent-encoded one by one, so any key has a link.

import { byteFromHex, fromText, hexByte } from "./bytes.js";
/** @import { Bytes } from "./bytes.js" */
/** @typedef {{ page: string, params: Map<string, Bytes> }} Route */

/** @returns {Route} */
export function currentRoute() {
  const [, page = "", query = ""] = /^#\/?([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  const params = new Map();
  for (const [, name, value] of query.matchAll(/([^&=]+)=([^&]*)/g)) {
    params.set(
      name,
      fromText(value).replace(/%([0-9a-f]{2})/gi, (_, digits) => byteFromHex(digits)),
    );
  }
  return { page, params };
}

/**
 * The address of a page. Empty parameters are left out.
 * @param {string} page
 * @param {Record<string, Bytes | null | undefined>} [params]
 */
export function href(page, params = {}) {
  const query = Object.entries(params).flatMap(([name, value]) =>
    value ? [`${name}=${value.replace(/[^\w/.:~-]/g, (byte) => `%${hexByte(byte).toUpperCase()}`)}`] : [],
  );
  return `#/${page}${query.length > 0 ? "?" : ""}${query.join("&")}`;
}
