// Calls the admin API: credentials, progress reports, timeouts, errors, and logging in again.

/** @import { Calls, Frame, Progress } from "../api.js" */
/** @typedef {{ signal?: AbortSignal, onProgress?: (progress: Progress) => void }} CallOptions */

/** The gRPC status codes that the console tells apart, and its own code for a lost connection. */
export const Code = {
  NO_CONNECTION: -1,
  CANCELLED: 1,
  UNKNOWN: 2,
  INVALID_ARGUMENT: 3,
  DEADLINE_EXCEEDED: 4,
  PERMISSION_DENIED: 7,
  RESOURCE_EXHAUSTED: 8,
  FAILED_PRECONDITION: 9,
  ABORTED: 10,
  OUT_OF_RANGE: 11,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
};

/** The names of the credentials in `sessionStorage`. */
export const TOKEN = "quorate.token";
export const GATEWAY_SESSION = "quorate.session";

/** A call is given up after this much silence. Long calls report progress twice a second. */
const SILENCE_MS = 20_000;
/** etcd gives these authentication errors the code of any invalid argument. */
const LOGIN_MESSAGES = ["etcdserver: user name is empty", "etcdserver: revision of auth store is old"];

export class ApiError extends Error {
  /**
   * @param {number} code
   * @param {string} message
   */
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  /** Whether the cluster did not respond. A write may have happened nevertheless. */
  get unanswered() {
    return [Code.NO_CONNECTION, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED].includes(this.code);
  }

  get needsLogin() {
    const isLoginMessage = this.code === Code.INVALID_ARGUMENT && LOGIN_MESSAGES.includes(this.message);
    return this.code === Code.UNAUTHENTICATED || isLoginMessage;
  }
}

/**
 * `login` resolves when there is a new token. `lockOut` is told that `quorate ui` has refused the session.
 * `leave` stops the pages at a logout.
 * @type {{ login?: () => Promise<void>, lockOut?: (error: ApiError) => void, leave?: () => void }}
 */
export const hooks = {};

/**
 * The login for which calls are waiting.
 * @type {Promise<void> | null}
 */
let login = null;

export const isLoggingIn = () => login !== null;

/**
 * Makes a call. If the token has expired, it waits for a new login and repeats the call, which had no effect.
 * @template {keyof Calls} Name
 * @param {Name} name
 * @param {Calls[Name][0]} request
 * @param {CallOptions} [options]
 * @returns {Promise<Calls[Name][1]>}
 */
export async function call(name, request, options = {}) {
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    try {
      return /** @type {Calls[Name][1]} */ (await send(name, request, token, options));
    } catch (error) {
      if (!(error instanceof ApiError && error.needsLogin) || name === "login" || name === "session" || !hooks.login)
        throw error;
      if (sessionStorage.getItem(TOKEN) === token) await (login ??= hooks.login().finally(() => (login = null)));
    }
  }
}

/**
 * Returns the error of a failed call instead of throwing it. Other exceptions are bugs and are passed on.
 * @template T
 * @param {Promise<T>} promise
 * @returns {Promise<T | ApiError>}
 */
export async function attempt(promise) {
  try {
    return await promise;
  } catch (error) {
    if (error instanceof ApiError) return error;
    throw error;
  }
}

/**
 * @param {string} name
 * @param {object} request
 * @param {string | null} token
 * @param {CallOptions} options
 */
async function send(name, request, token, { signal, onProgress }) {
  const headers = new Headers({ "Content-Type": "application/json" });
  const gatewaySession = sessionStorage.getItem(GATEWAY_SESSION);
  if (token !== null && name !== "login") headers.set("Authorization", token);
  if (gatewaySession !== null) headers.set("X-Quorate-Session", gatewaySession);
  const path = name.startsWith("local/") ? name.replace("local/", "../local/v1/") : `../admin/v1/${name}`;

  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENCE_MS);
  const heard = () => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(), SILENCE_MS);
  };
  try {
    const response = await fetch(path, {
      method: "POST",
      headers,
      body: JSON.stringify(request),
      signal: signal ? AbortSignal.any([signal, silence.signal]) : silence.signal,
    });
    if (!response.ok) throw await refusal(response);
    const isLong = response.headers.get("Content-Type") === "application/x-ndjson";
    if (!isLong) return await response.json();
    return await readFrames(response, heard, onProgress);
  } catch (error) {
    if (signal?.aborted) throw new ApiError(Code.CANCELLED, "The request was cancelled.");
    if (error instanceof ApiError) throw error;
    const reason = silence.signal.aborted ? "The server did not respond in time." : "The connection failed.";
    throw new ApiError(Code.NO_CONNECTION, reason);
  } finally {
    clearTimeout(timer);
  }
}

/** @param {Response} response */
async function refusal(response) {
  const text = await response.text();
  /** @type {Frame | null} */
  let frame = null;
  try {
    frame = JSON.parse(text);
  } catch {
    // A proxy or the server's origin check has responded in plain text.
  }
  if (typeof frame?.error?.message !== "string") {
    const code = response.status >= 502 ? Code.NO_CONNECTION : Code.UNKNOWN;
    return new ApiError(code, `HTTP ${response.status}: ${text.trim().slice(0, 300)}`);
  }
  const error = new ApiError(frame.error.code, frame.error.message);
  if (response.status === 403 && error.code === Code.ABORTED) hooks.lockOut?.(error);
  return error;
}

/**
 * Reads the lines of a long call up to its result.
 * @param {Response} response
 * @param {() => void} heard
 * @param {CallOptions["onProgress"]} onProgress
 */
async function readFrames(response, heard, onProgress) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  /** @type {Frame} */
  let frame = {};
  // Reading to the end keeps the connection reusable.
  for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
    heard();
    const lines = (partial + chunk.value).split("\n");
    partial = lines.pop() ?? "";
    for (const line of lines) {
      frame = JSON.parse(line);
      if (frame.progress) onProgress?.(frame.progress);
    }
  }
  if (frame.error) throw new ApiError(frame.error.code, frame.error.message);
  if (frame.result === undefined) throw new ApiError(Code.NO_CONNECTION, "The response ended early.");
  return frame.result;
}
