// Shows the listeners, routes, pools and backends, each with the numbers of the last minute and three small plots.
//
// On a narrow screen, the style sheet makes each row a grid. Some browsers then drop the table semantics, so
// the elements have explicit roles.

import { byId, element, show } from "./elements.js";
import { affects } from "./events.js";
import { MEASURES, plot } from "./plots.js";
import { badge, bytes, capitalized, duration, moment, nameOf, number, rate } from "./texts.js";

export const KINDS = ["pool", "backend", "route", "listener"];
const POOLS_MAX = 3; // the row of a backend shows at most this many pools; its dialog shows all
// The style and the heading of the columns between the name and the plots. An empty heading is a gap.
const FIRST_COLUMNS = {
  pool: { state: "State", queue: "Queue", "in-flight": "In flight" },
  backend: { state: "State", check: "Last check", "in-flight": "In flight" },
  route: { rule: "Rule and action" },
  listener: { gap: "" },
};

export const rowsOf = (overview, kind) => overview[`${kind}s`].rows;

/** `chosen` has the kind and the name of the row with the large plots. */
export function showTables(overview, history, axis, changes, chosen) {
  const row = (kind, each) => {
    const marks = changes.filter((change) => affects(change, kind, each));
    const plots = MEASURES.map((measure) => plot(measure, history.of(kind, each.name), axis, marks));
    return tableRow(kind, each, plots, kind === chosen.kind && each.name === chosen.name, Date.parse(overview.time));
  };
  show(byId("explanation"), `Numbers: last minute. Plots: ${axis.text}, each with its own scale.`);
  show(
    byId("tables"),
    KINDS.map((kind) => table(kind, overview[`${kind}s`], (each) => row(kind, each), overview.isFiltered)),
  );
}

function table(kind, { total, rows }, described, isFiltered) {
  const column = (style, title, isShown = true) =>
    element("th", { class: style, scope: "col", role: "columnheader" }, isShown ? title : spoken(title));
  const gap = rows.some((row) => row.http3) ? "Protocol" : rows.some((row) => row.udp) && "Sessions";
  const first = gap ? { gap } : FIRST_COLUMNS[kind];
  const columns = [
    column("name", "Name", false),
    Object.entries(first).map(([style, title]) => column(style, title || "Empty", Boolean(title))),
    MEASURES.map((measure) => [
      column(`measure ${measure.name}`, measure.title),
      measure.name === "errors" && column("client-errors", "4xx"),
    ]),
    column("bytes", "Bytes", rows.some((row) => row.last_minute.bytes_out !== null)),
    column("action", "Actions", false),
  ];
  const none = isFiltered ? "no match" : "none";
  const count = rows.length < total ? `${number(rows.length)} of ${number(total)}` : total ? number(total) : none;
  return element(
    "section",
    { key: kind, id: `${kind}s`, class: "card" },
    element("h2", { id: `${kind}s-title` }, `${capitalized(kind)}s `, element("span", { class: "quiet" }, count)),
    total > 0 &&
      element(
        "table",
        { role: "table", "aria-labelledby": `${kind}s-title` },
        element("thead", { role: "rowgroup" }, element("tr", { role: "row" }, columns)),
        element("tbody", { role: "rowgroup" }, rows.map(described)),
      ),
  );
}

const spoken = (text) => element("span", { class: "spoken" }, text);
const cell = (style, ...content) => element("td", { class: style, role: "cell" }, content);
const small = (text) => text && element("small", {}, text);

/** Describe a cell that has its own label on a narrow screen. There, an `idle` cell is left out. */
const labelled = (style, label, idle, ...content) =>
  element("td", { class: `fact ${style}${idle ? " idle" : ""}`, role: "cell", "data-label": label }, content);
const counter = (style, label, count) => labelled(style, label, !count, element("b", {}, number(count)));

function tableRow(kind, row, plots, isChosen, now) {
  const link = { href: "#timeline", "data-kind": kind, "data-name": row.name, "aria-current": isChosen && "true" };
  const button = { type: "button", "data-backend": row.name, "aria-label": `Change ${row.name}` };
  const health = row.health && badge(row.health.replaceAll("_", " "), row.tone);
  const hasState = "state" in FIRST_COLUMNS[kind];
  return element(
    "tr",
    { key: row.name, role: "row", class: row.troubled && "troubled" },
    element(
      "th",
      { class: "name", scope: "row", role: "rowheader" },
      element("a", link, row.name),
      !hasState && health && [" ", health],
      kind === "backend" && small(pools(row)),
    ),
    hasState && cell("state", health, row.troubled && row.health !== "problem" && spoken(", has a problem")),
    kind === "pool" && counter("queue", "Queue", row.queued),
    kind === "backend" && lastCheck(row, now),
    hasState && counter("in-flight", "In flight", row.in_flight),
    kind === "route" && cell("rule", row.rule, small(`→ ${row.action}`)),
    kind === "listener" && cell("gap", row.udp && sessions(row.udp), row.http3 && http3Use(row.http3)),
    figures(row.last_minute).map((figure, at) => [
      cell(`measure ${MEASURES[at].name}`, figure, plots[at]),
      MEASURES[at].name === "errors" && counter("client-errors", "4xx", row.last_minute.client_errors),
    ]),
    traffic(row.last_minute),
    cell("action", kind === "backend" && element("button", button, "Change…")),
  );
}

function figures({ requests, per_second, errors, latency }) {
  const figure = (tone, main, more) => element("p", { class: tone }, element("b", {}, main), more && " ", small(more));
  // A stream counts as a request when it begins. So a minute can have more errors than requests.
  const share = errors > 0 && errors <= requests && `(${number((100 * errors) / requests)} %)`;
  const median = latency.p50_ms !== null && `p50 ${duration(latency.p50_ms)}`;
  return [
    figure(!requests && "quiet", rate(per_second)),
    figure(errors ? "failure" : "quiet", number(errors), share),
    figure(!requests && "quiet", duration(latency.p99_ms), median),
  ];
}

function sessions({ mode, sessions: open, max_sessions, dropped }) {
  const lost = Object.entries(dropped).map(([reason, count]) => `${number(count)} (${reason.replaceAll("_", " ")})`);
  const text = `UDP: ${number(open)} of ${number(max_sessions)} ${mode === "query" ? "queries" : "sessions"} open`;
  return [element("p", {}, text), lost.length > 0 && small(`dropped: ${lost.join(", ")}`)];
}

function http3Use({ requests, failed_handshakes: failed }) {
  const text = `HTTP/3: ${number(requests)} ${requests === 1 ? "request" : "requests"} in the last minute`;
  return [element("p", {}, text), failed > 0 && small(`failed handshakes: ${number(failed)}`)];
}

function traffic({ bytes_in, bytes_out, seconds }) {
  if (bytes_out === null) return cell("bytes");
  const line = (count, word) => element("p", {}, element("b", {}, `${bytes(count / seconds)}/s`), " ", small(word));
  return labelled("bytes", "", !bytes_in && !bytes_out, line(bytes_in, "in"), line(bytes_out, "out"));
}

/** Show the last health check, and prefer a failed one. Without checks, show the failure that nothing has cleared. */
function lastCheck({ entries }, now) {
  const at = (time) => moment(Date.parse(time), now);
  const result = (ok, text) => element("span", { class: !ok && "failure", title: text }, text);
  const checks = entries.map(({ backend }) => backend.last_check).filter(Boolean);
  const check = checks.find((each) => !each.ok) ?? checks[0];
  if (check) {
    const when = `${at(check.time)} · ${duration(check.ms)}`;
    return labelled("check", "Last check", false, result(check.ok, check.result), " ", small(when));
  }
  const faults = entries.map(({ backend }) => backend.faults).find((each) => each.failing_since);
  if (!faults) return labelled("check", "Last check", true, "none");
  const when = `request at ${at(faults.last_failure_at || faults.failing_since)}`;
  return labelled("check", "", false, result(false, faults.last_failure.replaceAll("_", " ")), " ", small(when));
}

/** Return the pools of a backend, each with notes such as a special state, weight or share in that pool. */
function pools(row) {
  const named = row.entries.slice(0, POOLS_MAX).map(({ pool, backend }) => {
    const differs = row.entries.length > 1 && ![row.health, "unchecked"].includes(backend.health);
    const facts = [
      differs && backend.health.replaceAll("_", " "),
      backend.drained && !backend.state.startsWith("drain") && "drained",
      backend.backup && "backup",
      (backend.weight !== 1 || backend.weight_by) && `weight ${backend.weight}`,
      backend.share < 1 && `share ${Math.round(backend.share * 100)} %`,
    ].filter(Boolean);
    return nameOf({ pool, backend }) + (facts.length ? ` (${facts.join(", ")})` : "");
  });
  const more = row.entries.length - named.length;
  return named.join(", ") + (more ? ` and ${number(more)} more` : "");
}
