// ZooKeeper's nodes and Consul's keys. The admin API names them by a prefix and their own path or key.

import { call } from "./api.js";
import { encode } from "./bytes.js";
/** @import { Bytes } from "./bytes.js" */

/** `root` is the folder at the top of the keyspace's tree. */
export const KEYSPACES = [
  { title: "ZooKeeper", prefix: "__quorate/zk/data", root: "__quorate/zk/data/" },
  { title: "Consul", prefix: "__quorate/consul/kv/", root: "__quorate/consul/kv/" },
];

/**
 * Undefined for etcd's keys.
 * @param {Bytes} key
 */
export const keyspaceOf = (key) => KEYSPACES.find(({ root }) => key.startsWith(root));

/**
 * Reads a key of any keyspace.
 * @param {Bytes} key
 * @param {Parameters<typeof call>[2]} options
 * @param {number} [revision]
 */
export function getKey(key, options, revision) {
  return call(keyspaceOf(key) ? "keyspaces/get" : "keys/get", { key: encode(key), revision }, options);
}
