// Leases with their keys, and locks with their holders and waiters.

import { ApiError, attempt, call } from "../../core/api.js";
import { decode, encode, parseEscaped, toEscaped } from "../../core/bytes.js";
import { h } from "../../core/dom.js";
import { count, counted, duration } from "../../core/format.js";
import { keyspaceOf } from "../../core/keyspaces.js";
import { scanInterval } from "../../core/poll.js";
import { href } from "../../core/route.js";
import { session } from "../../core/session.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { icon } from "../../ui/icons.js";
import { live, staleNotice, state } from "../../ui/states.js";
import { keyLink, keyText, time, unknown } from "../../ui/text.js";
import { badge, bar, button, card, notice, table, textInput } from "../../ui/widgets.js";
import { originText } from "./top.js";
/** @import { Lease, Leases, Lock, Locks } from "../../api.js" */
/** @import { Route } from "../../core/route.js" */

const KEYS_SHOWN = 3;
const MAX_TTL = 9e9;

/**
 * A Consul session without a TTL has a lease with the longest one.
 * @param {Lease} lease
 */
const expires = (lease) => !lease.is_session || lease.granted_ttl < MAX_TTL;

/** @param {number | null} seconds */
const remaining = (seconds) => (seconds === null ? unknown() : duration(seconds));

/**
 * @param {Lease} lease
 * @param {number | null} seconds
 */
const leaseTime = (lease, seconds) => remaining(expires(lease) ? seconds : null);

/**
 * @param {AbortSignal} signal
 * @param {Route} route
 */
export function leasesTab(signal, { params }) {
  const [body, from] = [h("div"), params.get("from") ?? null];
  /** @param {Leases} page */
  function render({ leases, next, count: total, stale }) {
    if (total === 0) return state("clock", "No leases", "`quorate lease grant SECONDS` creates one.");
    const links = [
      from !== null && h("a", { class: "button small", href: href("activity", { tab: "leases" }) }, "First"),
      next !== null && h("a", { class: "button small", href: href("activity", { tab: "leases", from: next }) }, "Next"),
    ];
    return [
      staleNotice(stale),
      leaseTable(leases),
      h("footer", "pager", h("span", "muted", counted(total, "lease")), h("div", "actions", links)),
    ];
  }
  live(body, signal, {
    load: (options) => call("leases", { from, limit: 50 }, options),
    interval: scanInterval,
    render,
  });
  return card("Leases", body);
}

/** @param {Lease[]} leases */
function leaseTable(leases) {
  /** @param {Lease} lease */
  function keys(lease) {
    const links = lease.keys.slice(0, KEYS_SHOWN).map((key) => h("p", null, keyLink(decode(key))));
    const more = lease.key_count > KEYS_SHOWN && h("small", null, `and ${count(lease.key_count - KEYS_SHOWN)} more`);
    return lease.key_count === 0 ? unknown() : [links, more];
  }
  /** @param {Lease} lease */
  const share = (lease) => (expires(lease) ? bar((lease.remaining_ttl ?? 0) / lease.granted_ttl) : "");
  return table(
    [
      { title: "Lease", cell: ({ id }) => h("span", "id", id) },
      { title: "Keys", cell: keys },
      {
        title: "Kept alive by",
        class: "optional",
        cell: (lease) => (lease.is_session ? `A ${protocol(lease)} session` : originText(lease.owner)),
      },
      { title: "", class: "share optional", cell: share },
      { title: "Remaining", class: "number", cell: (lease) => leaseTime(lease, lease.remaining_ttl) },
      { title: "TTL", class: "number optional", cell: (lease) => leaseTime(lease, lease.granted_ttl) },
    ],
    leases,
    ({ id }) => ({ "data-key": id }),
  );
}

/**
 * @param {AbortSignal} signal
 * @param {Route} route
 */
export function locksTab(signal, { params }) {
  const [body, prefix] = [h("div", "page"), params.get("prefix") ?? ""];
  const input = textInput({
    type: "search",
    placeholder: "Filter by prefix",
    "aria-label": "Prefix",
    "data-shortcut": "/",
  });
  input.value = toEscaped(prefix);
  /** @param {SubmitEvent} event */
  function onsubmit(event) {
    event.preventDefault();
    location.hash = href("activity", { tab: "locks", prefix: parseEscaped(input.value) });
  }
  /** @param {Locks} found */
  function render({ locks, stale, truncated }) {
    const empty = state(
      "lock",
      "No locks",
      "Nobody holds a lock or leads an election among the keys that you may read.",
    );
    return [
      staleNotice(stale),
      truncated && notice("info", "There are more locks than these. Filter them by prefix."),
      locks.length > 0 ? locks.map(lockCard) : h("div", "card", empty),
    ];
  }
  live(body, signal, {
    load: (options) => call("locks", { prefix: encode(prefix) }, options),
    interval: scanInterval,
    render,
  });
  return h("div", "page", h("form", { class: "card search", role: "search", onsubmit }, icon("search"), input), body);
}

/** @param {Lock} lock */
function lockCard({ name, holder, waiters, waiter_count: waiting }) {
  const title = h("h2", null, keyText(decode(name)));
  const queue = table(
    [
      {
        title: "Position",
        cell: ({ place }) => (place === 0 ? badge("ok", "Holder") : badge("neutral", `Waiter ${place}`)),
      },
      { title: "Lease", cell: ({ lease, revision }) => (revision === 0 ? unknown() : h("span", "id", lease)) },
      { title: "Client", cell: ({ owner }) => originText(owner) },
      { title: "Value", class: "optional", cell: ({ value }) => (value === "" ? unknown() : keyText(decode(value))) },
      {
        title: "Queued",
        class: "number optional",
        cell: ({ since, revision }) => (since === null && revision > 0 ? `revision ${count(revision)}` : time(since)),
      },
      { title: "Expires in", class: "number optional", cell: (contender) => remaining(contender.remaining_ttl) },
    ],
    [holder, ...waiters].map((contender, place) => ({ ...contender, place })),
  );
  const mayEnd = session.is_root && keyspaceOf(decode(name)) !== undefined;
  const end = mayEnd && button("End session…", () => endSession(holder.lease), { class: "small danger" });
  const header = h("header", "card-header", title, h("span", "muted", counted(waiting, "waiter")), end);
  return h("section", { class: "card", "data-key": name + holder.lease }, header, queue);
}

/** @param {string} lease */
function endSession(lease) {
  async function confirm() {
    dialog.close();
    const result = await attempt(call("keyspaces/end-session", { lease }));
    const failed = result instanceof ApiError;
    toast(failed ? result.message : "The session has ended.", { failed });
  }
  const dialog = openDialog({
    title: "End the holder's session?",
    body: h("p", null, "This releases all of its locks and ephemeral nodes. Its client may not notice at once."),
    footer: [button("Cancel", () => dialog.close()), button("End session", confirm, { class: "danger" })],
  });
}

/**
 * The protocol of a session. Its lease holds at least the session's own row.
 * @param {Lease} lease
 */
function protocol({ keys }) {
  return keys.some((key) => decode(key).startsWith("__quorate/consul/")) ? "Consul" : "ZooKeeper";
}
