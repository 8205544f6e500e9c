// Formats numbers, times and sentences for people. Times are in the time zone of the browser.

import { element } from "./elements.js";

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const SECONDS = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const MINUTES = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const DAYS = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });
const DAY_MS = 86_400_000;
const TIME_UNITS = [[DAY_MS, "day"], [3_600_000, "hour"], [60_000, "minute"], [1000, "second"]];
const BYTE_UNITS = ["B", "kB", "MB", "GB"];

/** Format a number with three significant digits. Digits before the decimal point are never dropped. */
export const number = (value) => (value >= 100 ? WHOLE : SHORT).format(value);
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const rate = (perSecond) => `${number(perSecond)}/s`;
export const shortVersion = (version) => version.replace(/\.post.*/, "+");
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export function duration(ms) {
  if (ms === null) return "–";
  return ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`;
}

export function timeLeft(ms) {
  const [size, unit] = TIME_UNITS.find(([each]) => ms >= 2 * each) ?? TIME_UNITS.at(-1);
  return counted(Math.max(Math.round(ms / size), 0), unit);
}

export function bytes(count) {
  const power = Math.min(Math.floor(Math.log10(Math.max(count, 1)) / 3), BYTE_UNITS.length - 1);
  return `${number(power ? count / 1000 ** power : Math.round(count))} ${BYTE_UNITS[power]}`;
}

/** Return the name of a backend in one of its pools. Use this where the page already shows the address. */
export const nameOf = ({ pool, backend }) => (backend.name === backend.address ? pool : `${pool} / ${backend.name}`);

// These functions take times in milliseconds since 1970.
export const clock = (time) => SECONDS.format(time);
export const minute = (time) => MINUTES.format(time);
export const moment = (time, now) => (Math.abs(now - time) < DAY_MS ? SECONDS : DAYS).format(time);

/** Show the words between two backticks as code. A single backtick stays, because texts can quote backends. */
export const withCode = (text) =>
  text.split(/`([^`]+)`/).map((part, place) => (place % 2 ? element("code", {}, part) : part));

/** Describe a state as a word with a coloured sign. `tone` is "good", "unknown", "warning", "bad" or "plain". */
export const badge = (text, tone) => element("span", { class: `badge ${tone}` }, text);

export const failure = (text) => element("p", { key: "failure", class: "failure" }, text);
