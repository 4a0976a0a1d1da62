// The changes of a key or a prefix, a page at a time.

import { call } from "../../core/api.js";
import { decode, encode } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count, counted, size } from "../../core/format.js";
import { scopes } from "../../core/poll.js";
import { live, missingNotice, state } from "../../ui/states.js";
import { keyLink, prefixLink, time } from "../../ui/text.js";
import { badge, button } from "../../ui/widgets.js";
/** @import { Change, Deletion, History } from "../../api.js" */
/** @import { Bytes } from "../../core/bytes.js" */
/** @import { Child } from "../../core/dom.js" */

const PAGE_SIZE = 10;

/** @param {Deletion} deletion */
function deletedBy({ cause, lease, client, member }) {
  const causes = {
    request: "a request",
    revert: "a revert",
    lease_revoked: `the revocation of lease ${lease}`,
    lease_expired: `the expiry of lease ${lease}`,
    session_closed: "the end of a session",
    session_expired: "the expiry of a session",
    cleanup: "the server's cleanup",
  };
  return `by ${causes[cause] ?? "an unknown cause"}${client === null ? "" : ` from ${client} via ${member}`}`;
}

/**
 * @param {HTMLElement} body
 * @param {Bytes} key
 * @param {boolean} isPrefix
 * @param {AbortSignal} signal
 * @param {(change: Change) => Child} action
 */
export function historyList(body, key, isPrefix, signal, action) {
  const pageScope = scopes(signal);
  /**
   * The `before_revision` of each page up to this one.
   * @type {number[]}
   */
  const pages = [];
  let view = open();

  function open() {
    const request = { key: encode(key), prefix: isPrefix, before_revision: pages.at(-1) ?? null, limit: PAGE_SIZE };
    return live(body, pageScope(), { load: (options) => call("history", request, options), render });
  }

  /** @param {number | null} next null for the newer page */
  function turn(next) {
    if (next === null) pages.pop();
    else pages.push(next);
    view = open();
  }

  /** @param {History} history */
  function render({ changes, next, compacted_revision: compacted, deletions, missing, acls }) {
    const buttons = (next !== null || pages.length > 0) && [
      button("Newer", () => turn(null), { class: "small", disabled: pages.length === 0 }),
      button("Older", () => turn(next), { class: "small", disabled: next === null }),
    ];
    const horizon = compacted > 0 && `History before revision ${count(compacted)} was compacted.`;
    const causes = new Map(deletions.map((deletion) => [deletion.revision, deletedBy(deletion)]));
    const items = changes.map((change) => {
      const own = acls.filter(({ revision, key }) =>
        revision === change.revision && (change.count > 1 || key === change.key));
      return item(change, causes.get(change.revision), change.deleted ? [] : own);
    });
    return [
      missingNotice(missing),
      changes.length > 0 ? h("ul", "feed", items) : state("clock", "No changes"),
      (buttons || horizon) && h("footer", "pager", h("span", "muted", horizon), h("div", "actions", buttons)),
    ];
  }

  /**
   * @param {Change} change
   * @param {string | undefined} cause of the deletes in its revision
   * @param {History["acls"]} acls
   */
  function item(change, cause, acls) {
    const { revision, deleted, user } = change;
    const name = decode(change.key);
    const keys = change.count === 1 ? keyLink(name) : [`${counted(change.count, "key")} in `, prefixLink(name)];
    const label = `Revision ${count(revision)}`;
    const details = [
      isPrefix && label,
      change.time !== null && time(change.time, true),
      user,
      deleted ? cause : size(change.value_bytes),
      ...new Set(acls.map(({ acl }) => `new ACL ${acl}`)),
    ];
    const isAclOnly = change.count === 1 && acls.some((acl) => !acl.with_data);
    const line = details.filter(Boolean).map((detail, index) => [index > 0 && " · ", detail]);
    return h(
      "li",
      { class: "change", "data-key": `${revision} ${deleted} ${change.key}` },
      h("span", "label", deleted ? badge("critical", "Delete") : badge("neutral", isAclOnly ? "ACL" : "Put")),
      h("div", null, h("p", null, isPrefix ? keys : label), h("small", null, line)),
      action(change),
    );
  }
  return { refresh: () => view.refresh() };
}
