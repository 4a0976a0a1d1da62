// A line chart of the recent samples. The legend shows the latest values, or those under the pointer.

import { h, patch, svg } from "../core/dom.js";
import { clock, duration } from "../core/format.js";
import { MAX_STEP_MS, samples, WINDOW_MS } from "../core/samples.js";
/** @import { Sample } from "../core/samples.js" */
/** @typedef {{ label: string, field: Exclude<keyof Sample, "time"> }} Series */

/** The plot's coordinates. It is stretched to its box. */
const [WIDTH, HEIGHT] = [600, 100];
const MIN_SPAN_MS = 30_000;

/**
 * @param {string} title
 * @param {Series[]} series
 * @param {(value: number) => string} format
 * @param {number} [base] 1024 for sizes, so that the axis has round numbers
 */
export function chart(title, series, format, base = 1000) {
  const element = h("section", { class: "card chart", "aria-label": title });
  /**
   * The pointer's position, from 0 to 1.
   * @type {number | null}
   */
  let pointer = null;

  /** @param {PointerEvent & { currentTarget: Element }} event */
  function onpointermove(event) {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? null : (event.clientX - left) / width;
    draw();
  }

  function draw() {
    const end = samples.at(-1)?.time ?? 0;
    const span = Math.min(Math.max(end - (samples[0]?.time ?? 0), MIN_SPAN_MS), WINDOW_MS);
    const top = ceiling(Math.max(...samples.flatMap((sample) => series.map(({ field }) => sample[field] ?? 0))), base);
    /** @param {Sample} sample */
    const x = (sample) => WIDTH * (1 - (end - sample.time) / span);
    const shown = samples.find((sample) => pointer !== null && x(sample) >= pointer * WIDTH) ?? samples.at(-1);

    const legend = series.map(({ label, field }, index) => {
      const value = shown?.[field] ?? null;
      const name = h("dt", null, h("i", `dot series-${index}`), label);
      return h("div", null, name, h("dd", null, value === null ? "–" : format(value)));
    });
    const lines = series.map(({ field }, index) => {
      const parts = runs(field).map((run) =>
        run.map((sample) => [x(sample), HEIGHT * (1 - (sample[field] ?? 0) / top)]),
      );
      const line = parts.map((points) => `M${points.join("L")}`).join("");
      const dots = parts.map((points) => (points.length === 1 ? `M${points[0]}h0` : "")).join("");
      const area = parts.map((points) => `M${points[0][0]},${HEIGHT}L${points.join("L")}V${HEIGHT}z`).join("");
      return svg(
        "g",
        `series-${index}`,
        svg("path", { class: "area", d: area }),
        svg("path", { class: "line", d: line }),
        svg("path", { class: "line dots", d: dots }),
      );
    });
    const plot = svg(
      "svg",
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        preserveAspectRatio: "none",
        "aria-hidden": true,
        onpointermove,
        onpointerleave: onpointermove,
      },
      svg("path", { class: "grid", d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0,${y}H${WIDTH}`).join("") }),
      lines,
      pointer !== null && shown && svg("path", { class: "cursor", d: `M${x(shown)},0V${HEIGHT}` }),
    );
    const ticks = [top, top / 2, 0].map((value) => h("span", null, format(value)));
    const times = [`${duration(span / 1000)} ago`, shown ? clock(shown.time) : ""].map((text) => h("span", null, text));
    patch(
      element,
      h("h2", null, title),
      h("dl", null, legend),
      h("div", "plot", h("div", "y", ticks), plot, h("div", "x", times)),
    );
  }
  return { element, draw };
}

/**
 * The stretches of consecutive samples that have a value.
 * @param {Series["field"]} field
 */
function runs(field) {
  /** @type {Sample[][]} */
  const found = [];
  samples.forEach((sample, index) => {
    if (sample[field] === null) return;
    const [before, run] = [samples[index - 1], found.at(-1)];
    if (run && run.at(-1) === before && sample.time - before.time < MAX_STEP_MS) run.push(sample);
    else found.push([sample]);
  });
  return found;
}

/**
 * A round number above `value`.
 * @param {number} value
 * @param {number} base
 */
function ceiling(value, base) {
  if (!(value > 1)) return 1;
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  const decade = unit * 10 ** Math.floor(Math.log10(value / unit));
  return decade * ([1.2, 2, 3, 4, 6, 8].find((step) => step * decade >= 1.05 * value) ?? 12);
}
