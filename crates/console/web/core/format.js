// Numbers, sizes, durations and times as text.

/** @param {number} value */
export const count = (value) => value.toLocaleString("en-US");

/**
 * @param {number} value
 * @param {string} singular
 * @param {string} [plural]
 */
export function counted(value, singular, plural = `${singular}s`) {
  return `${count(value)} ${value === 1 ? singular : plural}`;
}

/**
 * A measurement, to about three digits.
 * @param {number} value
 */
export function rounded(value) {
  return value.toLocaleString("en-US", { maximumFractionDigits: value >= 100 ? 0 : value >= 1 ? 1 : 2 });
}

/** @param {number} value */
export const compact = (value) => value.toLocaleString("en-US", { notation: "compact" });

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${rounded(power === 0 ? Math.round(bytes) : bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {number} ms */
export const latency = (ms) => (ms >= 1000 ? `${rounded(ms / 1000)} s` : `${rounded(ms)} ms`);

/** @param {number} seconds */
export function duration(seconds) {
  const whole = Math.max(Math.floor(seconds), 0);
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(whole / unit));
  if (minutes < 2) return `${whole} s`;
  if (hours < 1) return `${minutes} min`;
  return days < 2 ? `${hours} h ${minutes % 60} min` : `${days} d ${hours % 24} h`;
}

/** @param {number} value */
const twoDigits = (value) => String(value).padStart(2, "0");

/**
 * The local time of day.
 * @param {number} millis
 */
export function clock(millis) {
  const date = new Date(millis);
  return [date.getHours(), date.getMinutes(), date.getSeconds()].map(twoDigits).join(":");
}

/**
 * The offset of the local time zone at a time, such as `+01:00`.
 * @param {number} millis
 */
export function utcOffset(millis) {
  const east = -new Date(millis).getTimezoneOffset();
  const minutes = Math.abs(east);
  return `${east < 0 ? "-" : "+"}${twoDigits(Math.floor(minutes / 60))}:${twoDigits(minutes % 60)}`;
}

/**
 * The local date and time with its offset, in a form that the command line accepts.
 * @param {number} millis
 */
export function dateTime(millis) {
  const date = new Date(millis);
  const day = `${date.getFullYear()}-${twoDigits(date.getMonth() + 1)}-${twoDigits(date.getDate())}`;
  return `${day} ${clock(millis)} ${utcOffset(millis)}`;
}

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * A message of the server as a sentence. The first word stays as it is if it may be a name.
 * @param {string} message
 */
export function sentence(message) {
  const text = message.replace(/^etcdserver: /, "").replace(/(:?)\n\s*/g, (_, colon) => `${colon || ";"} `);
  return (/^[a-z]+ /.test(text) ? capitalized(text) : text) + (/[.!?]$/.test(text) ? "" : ".");
}
