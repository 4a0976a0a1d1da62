// Who is using the console, and how they prove it: a password, or the one-time link of `quorate ui`.

import { ApiError, attempt, call, Code, GATEWAY_SESSION, hooks, TOKEN } from "./api.js";
import { announceLogin, announceLogout, forgetToken, storeToken } from "./tabs.js";
/** @import { Session } from "../api.js" */

/** Carries the reason for a failed revocation across the reload. */
const LOGOUT_PROBLEM = "quorate.logout-problem";

/** @type {Session} */
export const session = { member: "", version: "", auth_enabled: false, user: null, is_root: false, has_leader: true };

/** @returns {Promise<Session>} */
export async function loadSession() {
  const token = sessionStorage.getItem(TOKEN);
  const loaded = await attempt(call("session", {}));
  if (loaded instanceof ApiError) {
    // If all members of the demo are paused, only its controls can bring them back.
    const isDemo =
      loaded.code === Code.UNAVAILABLE && !((await attempt(call("local/demo/state", {}))) instanceof ApiError);
    if (!isDemo) throw loaded;
    return Object.assign(session, { gateway: "demo", is_root: true });
  }
  // Another tab has supplied a token meanwhile.
  if (sessionStorage.getItem(TOKEN) !== token) return loadSession();
  Object.assign(session, loaded);
  if (session.user === null) forgetToken();
  return session;
}

/** Exchanges the token in the address for a session, and removes it from the address bar and the history. */
export async function redeemLink() {
  const token = /^#token=(.*)$/.exec(location.hash)?.[1];
  if (token === undefined) return;
  history.replaceState(null, "", location.pathname);
  const redeemed = await attempt(call("local/session", { token }));
  // After a failure, the tab continues with the session that it has. Without one, the next call is refused.
  if (!(redeemed instanceof ApiError)) sessionStorage.setItem(GATEWAY_SESSION, redeemed.session);
}

/**
 * @param {string} user
 * @param {string} password
 */
export async function logIn(user, password) {
  const { token } = await call("login", { user, password });
  storeToken(token);
  announceLogin(user);
}

export function canLogOut() {
  return session.user !== null && sessionStorage.getItem(TOKEN) !== null;
}

/** Logs out all tabs. */
export function logOut() {
  announceLogout();
  return logOutTab(null);
}

/**
 * Revokes and forgets the token. Reloading also drops everything that the user has seen.
 * @param {string | null} revoked a token that another tab revokes
 */
export async function logOutTab(revoked) {
  const token = sessionStorage.getItem(TOKEN);
  // The call begins while it can still name its user for the audit log.
  const revocation = token !== null && token !== revoked ? attempt(call("logout", { token })) : null;
  forgetToken();
  hooks.leave?.();
  const result = await revocation;
  if (result instanceof ApiError) sessionStorage.setItem(LOGOUT_PROBLEM, result.message);
  history.replaceState(null, "", location.pathname);
  location.reload();
}

/** Why the last logout could not revoke its token. It is returned only once. */
export function takeLogoutProblem() {
  const problem = sessionStorage.getItem(LOGOUT_PROBLEM);
  sessionStorage.removeItem(LOGOUT_PROBLEM);
  return problem;
}
