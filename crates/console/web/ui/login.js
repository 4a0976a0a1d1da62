// The login form: a page at first, and a dialog when the token has expired, so that unsaved work stays in place.

import { ApiError, attempt, call, Code, TOKEN } from "../core/api.js";
import { h, patch } from "../core/dom.js";
import { sentence } from "../core/format.js";
import { sleep } from "../core/poll.js";
import { logIn, logOut, session, takeLogoutProblem } from "../core/session.js";
import { onSharedLogin } from "../core/tabs.js";
import { openDialog } from "./dialog.js";
import { button, field, notice, textInput } from "./widgets.js";

const LIMITED = "A login without a leader permits only diagnostics.";

/**
 * @param {string | null} knownUser
 * @param {() => void} onLogin
 */
function loginFields(knownUser, onLogin) {
  const isKnown = knownUser !== null;
  const user = textInput({ autocomplete: "username", required: true, readonly: isKnown, autofocus: !isKnown });
  const password = h("input", { type: "password", autocomplete: "current-password", autofocus: isKnown });
  const submitButton = h("button", "button primary", "Log in");
  const problem = h("div");
  user.value = knownUser ?? "";

  async function submit() {
    submitButton.disabled = true;
    const result = await attempt(logIn(knownUser ?? user.value, password.value));
    submitButton.disabled = false;
    if (result instanceof ApiError) {
      patch(problem, notice("critical", sentence(result.message)));
      password.select();
      password.focus();
    } else {
      onLogin();
    }
  }
  return { user, fields: [field("User", user), field("Password", password), problem], submitButton, submit };
}

/** @param {() => void} onLogin */
export function loginPage(onLogin) {
  const { user, fields, submitButton, submit } = loginFields(null, onLogin);
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  document.title = "Log in · Quorate";
  queueMicrotask(() => user.focus());
  const description = h("p", "muted", "This cluster requires authentication.");
  const problem = takeLogoutProblem();
  const warning =
    problem !== null && notice("warning", `You are logged out, but a copy of your token may still work. ${sentence(problem)}`);
  return h("form", { class: "login", onsubmit }, h("h1", null, "Log in"), description, warning, fields, submitButton);
}

/** Resolves when the user has logged in again. */
export async function loginAgain() {
  const token = sessionStorage.getItem(TOKEN);
  // If authentication was enabled or disabled while the page was open, the pages on offer may change.
  const now = await attempt(call("session", {}));
  if (!(now instanceof ApiError) && !now.auth_enabled) await logOut();
  // The user has just logged in again in another tab.
  if (sessionStorage.getItem(TOKEN) !== token) return;
  // A login without a leader gives a token only for diagnostics. Another one would be no better.
  const isLimited = !(now instanceof ApiError) && now.user !== null;
  if (isLimited && !now.has_leader) {
    throw new ApiError(Code.FAILED_PRECONDITION, `${LIMITED} The cluster still has no leader.`);
  }
  const { fields, submitButton, submit } = loginFields(session.user, () => {
    if (session.user === null) location.reload();
    dialog.close();
  });
  let reason = isLimited ? LIMITED : "Your session has expired.";
  if (session.user === null) reason = "The cluster now requires authentication.";
  const dialog = openDialog({
    title: "Log in again",
    body: [h("p", "muted", `${reason} Log in to continue.`), fields],
    footer: [session.user !== null && button("Log out", logOut), submitButton],
    onSubmit: submit,
    mayDismiss: null,
  });
  onSharedLogin(dialog.signal, dialog.close);
  await sleep(Infinity, dialog.signal);
}
