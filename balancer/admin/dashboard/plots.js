// Draws the curves of a listener, route, pool or backend, with a vertical line for each change.
//
// Invariant: all plots of the page have the same time axis, and each begins at zero.

import { element } from "./elements.js";
import { clock, counted, duration, rate } from "./texts.js";

export const MINUTE_MS = 60_000;
const SPAN_MIN = 10_000;
const SPAN_MAX = 60 * MINUTE_MS;
const WIDTH = 1000; // in the units of the drawing, which is stretched to the size of its element
const HEIGHT = 200;
const HEADROOM = 1.1;

/** The three plots. `lists` are fields of a curve. The first list sets the scale, and is drawn filled. */
export const MEASURES = [
  { name: "requests", title: "Requests", lists: ["per_second"], format: rate },
  { name: "errors", title: "Errors", lists: ["errors_per_second"], format: rate },
  { name: "latency", title: "Latency p99", lists: ["p99_ms", "p50_ms"], format: duration },
];

/** The time from `earliest` until `now`, but at least ten seconds and at most an hour. */
export class Axis {
  constructor(earliest, now) {
    this.span = Math.min(Math.max(now - earliest, SPAN_MIN), SPAN_MAX);
    this.start = now - this.span;
    this.end = now;
    const [unit, name] = this.span < 2 * MINUTE_MS ? [1000, "second"] : [MINUTE_MS, "minute"];
    this.text = `last ${counted(Math.round(this.span / unit), name)}`;
  }

  /** Return where a time is, from 0 at the left to 1 at the right. */
  place(time) {
    return (time - this.start) / this.span;
  }
}

/** Return the highest value of a measure, or 0. `curve` may be undefined. */
export const peakOf = (measure, curve) => Math.max(0, ...(curve?.[measure.lists[0]] ?? []));

/** Describe one plot. `curve` may be undefined. `changes` are events. `more` is drawn on top. */
export function plot(measure, curve, axis, changes, ...more) {
  const peak = peakOf(measure, curve);
  const lines = peak ? measure.lists.map((list) => stretches(curve, curve[list], axis, peak * HEADROOM)) : [];
  const box = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" };
  return element(
    "svg",
    { class: `plot ${measure.name}`, role: "img", ...box },
    element("title", {}, `${measure.title}, ${axis.text}: ${summary(measure, curve, peak)}`),
    [...new Set(changes.map((change) => change.tone))].map((tone) =>
      verticals(`mark ${tone}`, changes.filter((change) => change.tone === tone).map((change) => change.time), axis),
    ),
    peak > 0 && element("path", { key: "area", class: "area", d: lines[0].map(area).join("") }),
    lines.map((parts, at) => element("path", { class: at ? "line second" : "line", d: parts.map(line).join("") })),
    more,
  );
}

/** Describe vertical lines at these times. */
export function verticals(style, times, axis) {
  const places = new Set(times.map((time) => Math.round(axis.place(time) * WIDTH)));
  return element("path", { key: style, class: style, d: [...places].map((x) => `M${x} 0V${HEIGHT}`).join("") });
}

function summary(measure, curve, peak) {
  if (!curve?.times.length) return "no points yet";
  if (!peak) return "none";
  const values = curve[measure.lists[0]];
  const last = values.at(-1) === null ? "" : `, last ${measure.format(values.at(-1))}`;
  return `highest ${measure.format(peak)} at ${clock(curve.times[values.indexOf(peak)])}${last}`;
}

/**
 * Return one list of points for each stretch of values without a gap. Each value is the average of a time step, so its
 * point is in the middle of that step. A stretch extends from the start of its first step to the end of its last step.
 */
function stretches({ times, step }, values, axis, top) {
  const found = [];
  const x = (time) => Math.round(axis.place(time) * WIDTH);
  values.forEach((value, at) => {
    if (value === null) return;
    const y = Math.round(HEIGHT * (1 - value / top));
    if ((values[at - 1] ?? null) === null) found.push([[x(times[at] - step), y]]);
    found.at(-1).push([x(times[at] - step / 2), y]);
    if ((values[at + 1] ?? null) === null) found.at(-1).push([x(times[at]), y]);
  });
  return found;
}

const line = (corners) => `M${corners.join(" ")}`;
const area = (corners) => `${line(corners)}V${HEIGHT}H${corners[0][0]}Z`;
