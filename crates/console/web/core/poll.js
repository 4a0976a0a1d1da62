// Repeats work while the tab is visible. Rounds never overlap, and hiding the tab cancels the current one, because a
// browser has only six connections to a server for all its tabs.

/**
 * Resolves after `ms`, which may be infinite, or when the signal is aborted.
 * @param {number} ms
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise((resolve) => {
    const timer = Number.isFinite(ms) ? setTimeout(end, ms) : undefined;
    function end() {
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
      resolve();
    }
    signal.addEventListener("abort", end);
    if (signal.aborted) end();
  });
}

/**
 * Runs `work` until the signal is aborted, and returns a function that asks for another round without delay.
 * @param {AbortSignal} signal
 * @param {(round: AbortSignal) => Promise<number>} work returns the milliseconds to wait before the next round
 */
export function poll(signal, work) {
  let round = new AbortController();
  let pause = new AbortController();
  let waitsForTab = false;
  const onVisibility = () => {
    if (document.hidden) round.abort();
    else if (waitsForTab) pause.abort();
  };
  const stop = () => {
    round.abort();
    pause.abort();
  };
  document.addEventListener("visibilitychange", onVisibility, { signal });
  signal.addEventListener("abort", stop, { once: true });

  async function loop() {
    while (!signal.aborted) {
      [round, pause] = [new AbortController(), new AbortController()];
      waitsForTab = document.hidden;
      const delay = waitsForTab ? Infinity : await work(round.signal);
      if (waitsForTab || !round.signal.aborted) await sleep(delay, pause.signal);
    }
  }
  // The caller finishes its setup before the first round.
  queueMicrotask(loop);
  return () => pause.abort();
}

/**
 * The interval for repeating a scan, which should keep the server busy for a tenth of the time at most.
 * @param {unknown} _
 * @param {number} tookMs
 */
export const scanInterval = (_, tookMs) => Math.max(2000, 10 * tookMs);

/**
 * Returns a function that ends the previous scope and begins a new one. All scopes end with `signal`.
 * @param {AbortSignal} signal
 */
export function scopes(signal) {
  let current = new AbortController();
  return () => {
    current.abort();
    current = new AbortController();
    return AbortSignal.any([signal, current.signal]);
  };
}
