// Puts the events of the last hour into words, decides which of them are changes, and shows them as a list.

import { byId, element, show } from "./elements.js";
import { capitalized, clock, counted, duration, failure, number, shortVersion, withCode } from "./texts.js";

// The name of an event is `subject.verb`. Events with these subjects count as changes that may explain a curve.
const CHANGING = new Set([
  ...["daemon", "config", "certificate", "live", "backend", "pool", "name"],
  ...["containers", "kubernetes", "registration", "cluster", "member", "node"],
]);
// These events report that something did not change.
const NO_CHANGES = new Set([
  ...["daemon.runs_as_root", "daemon.user_ignored", "config.reload_unneeded", "backend.ejection_detected"],
  ...["cluster.request_refused", "member.client_refused", "member.api_is_open", "pool.overload_measured"],
  "pool.attempts_wasted",
]);
// An operator causes these events. They and warnings get their labels first, which is the lowest `rank`.
const CAUSES = /^(config\.|daemon\.upgrade|backend\.(drain|weight))/;
const PLACES = ["listener", "route", "pool", "backend"];
const TONES = { warning: "warning", error: "bad", critical: "bad" };

/** Convert an answer of /api/v1/events?fold=1 for the page. The newest event or repeat comes first. */
export const eventsOf = (answer) => answer.events.map(described).reverse().sort((one, other) => other.last - one.last);

function described({ time, first_time, count, level, event, meaning, fields }) {
  const [subject, verb] = event.replaceAll("_", " ").split(".");
  const tone = TONES[level] ?? "plain";
  return {
    key: `${first_time} ${event} ${fields.pool} ${fields.backend}`,
    time: Date.parse(first_time),
    last: Date.parse(time),
    count,
    title: capitalized(`${subject} ${verb}`),
    place: PLACES.filter((name) => fields[name]).map((name) => fields[name]).join(" / "),
    // Workers start and end at each upgrade. Only their failures are of interest.
    isChange: subject === "worker" ? tone !== "plain" : CHANGING.has(subject) && !NO_CHANGES.has(event),
    label: `${fields.backend ?? fields.pool ?? subject} ${verb}${count > 1 ? ` ×${number(count)}` : ""}`,
    rank: CAUSES.test(event) || tone !== "plain" ? 0 : subject === "daemon" ? 1 : 2,
    tone,
    meaning,
    fields,
  };
}

/** Whether a change can have affected a row. The page does not know which pools a listener or a route uses. */
export function affects({ fields: { pool, backend } }, kind, row) {
  if (!pool || kind === "listener" || kind === "route") return true;
  if (kind === "pool") return pool === row.name;
  return row.entries.some((entry) => entry.pool === pool && (!backend || entry.backend.name === backend));
}

/** `total` is the number of all events of the hour. `error` is the reason why the list is old, or undefined. */
export function showEvents(events, total, error) {
  const all = byId("all-events").checked;
  const listed = events.filter((event) => all || event.isChange);
  const note = (text) => element("p", { class: "quiet" }, text);
  show(
    byId("events"),
    error && failure(`The events are not up to date: ${error.message}.`),
    element("ol", {}, listed.map(item)),
    !listed.length && !error && note(`No ${all ? "events" : "changes"} in the last hour.`),
    total > events.length && note(`The list leaves out ${counted(total - events.length, "older event")}.`),
  );
}

function item(event) {
  const repeats = `${number(event.count)} times since ${clock(event.time)}`;
  return element(
    "li",
    { key: event.key, class: event.tone, "data-time": event.last },
    element("time", {}, clock(event.last)),
    element(
      "div",
      {},
      element("b", { title: event.meaning.replaceAll("`", "") }, event.title),
      event.tone !== "plain" && element("span", { class: "spoken" }, event.tone === "bad" ? " (error)" : " (warning)"),
      ` ${event.place}`,
      event.count > 1 && element("p", { class: "repeats" }, repeats),
      lines(event).map((line) => element("p", { class: "quiet" }, withCode(line))),
    ),
  );
}

function lines({ fields, meaning }) {
  return fields.overrides ?? [details(fields).join(" · ") || meaning];
}

function details(fields) {
  // `evidence` and `decision` say in words what some other fields have.
  const worded = [fields.evidence && "cause", ...(fields.decision ? ["weight", "drained"] : [])];
  const leftOut = [...PLACES, "compiled_parts", ...worded];
  const isKnown = (name, value) => leftOut.includes(name) || value === fields.backend;
  return Object.entries(fields)
    .filter(([name, value]) => !isKnown(name, value) && String(value ?? "") !== "")
    .map(([name, value]) => {
      if (name === "version") return `version ${shortVersion(String(value))}`;
      const words = name.replace(/_ms$/, "").replaceAll("_", " ");
      if (Array.isArray(value)) return `${words}: ${value.join("; ")}`;
      if (["evidence", "address", "decision", "change"].includes(name)) return value;
      if (typeof value === "boolean") return `${words}: ${value ? "yes" : "no"}`;
      return `${words} ${name.endsWith("_ms") ? duration(value) : name === "per_second" ? number(value) : value}`;
    });
}
