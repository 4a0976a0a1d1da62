// Shares the login and the logout between the tabs of one console. The token stays in each tab's `sessionStorage`
// and travels over a broadcast channel, so it is never in storage that outlives the tabs.

import { TOKEN } from "./api.js";
/** @typedef {{ kind: "login", user: string, token: string, epoch: string }} LoginMessage */
/** @typedef {{ kind: "ask" } | { kind: "logout", token: string | null } | LoginMessage} Message */

/** A proxy may serve several clusters from one origin, under different paths. */
const PATH = new URL(".", location.href).pathname;
/** Changes with each logout. It tells a tab that was unloaded at the time that its token predates the logout. */
const EPOCH = `quorate.logout:${PATH}`;

const channel = new BroadcastChannel(`quorate:${PATH}`);
const logins = new EventTarget();

/** @param {Message} message */
const post = (message) => channel.postMessage(message);
/** @param {Storage} storage */
const epochIn = (storage) => storage.getItem(EPOCH) ?? "";

/** @param {string} token */
export function storeToken(token, epoch = epochIn(localStorage)) {
  sessionStorage.setItem(TOKEN, token);
  sessionStorage.setItem(EPOCH, epoch);
}

export function forgetToken() {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(EPOCH);
}

/** @param {string | null} user */
export function announceLogin(user) {
  const token = sessionStorage.getItem(TOKEN);
  if (user !== null && token !== null) post({ kind: "login", user, token, epoch: epochIn(sessionStorage) });
}

export function announceLogout() {
  localStorage.setItem(EPOCH, String(Date.now()));
  post({ kind: "logout", token: sessionStorage.getItem(TOKEN) });
}

/**
 * Calls `listener` when another tab has supplied a new token.
 * @param {AbortSignal} signal
 * @param {() => void} listener
 */
export function onSharedLogin(signal, listener) {
  logins.addEventListener("login", listener, { signal });
}

export const askForLogin = () => post({ kind: "ask" });

/**
 * @param {{ user: string | null, auth_enabled: boolean }} session
 * @param {(revoked: string | null) => void} onLogout gets the token that the other tab revokes
 */
export function joinTabs(session, onLogout) {
  if (epochIn(sessionStorage) !== epochIn(localStorage)) forgetToken();
  /** An expired token is tried only once, however often it is offered. */
  const tried = new Set();
  channel.onmessage = (/** @type {MessageEvent<Message>} */ { data }) => {
    tried.add(sessionStorage.getItem(TOKEN));
    if (data.kind === "ask") announceLogin(session.user);
    if (data.kind === "logout") onLogout(data.token);
    if (data.kind !== "login" || tried.has(data.token) || data.epoch !== epochIn(localStorage)) return;
    // An open page never changes its user.
    if (!session.auth_enabled || (session.user !== null && session.user !== data.user)) return;
    tried.add(data.token);
    storeToken(data.token, data.epoch);
    logins.dispatchEvent(new Event("login"));
  };
}
