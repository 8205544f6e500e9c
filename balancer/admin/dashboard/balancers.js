// The table of all balancers of the cluster, as in `balancer status --cluster`.

import { element } from "./elements.js";
import { badge, number, shortVersion } from "./texts.js";

const TONES = { ready: "good", not_ready: "warning", unknown: "unknown", missing: "bad" };
const NONE = "–";

const figure = (row, name) => (row[name] === null || row.isLastKnown ? NONE : number(row[name]));
const lines = (texts) => texts.map((text) => element("small", {}, text));
const sharedOf = (row) => Object.entries(row.shared).map(([name, n]) => (n ? `${name} v${n}` : `${name} none`));

function stateOf({ state, isLastKnown, problems_total: problems }) {
  const word = state.replace("_", " ");
  if (isLastKnown) return badge(`last known: ${word}`, "unknown");
  return state === "ready" && problems ? badge("has problems", "bad") : badge(word, TONES[state]);
}

const COLUMNS = {
  Version: (row) => row.version && shortVersion(row.version),
  State: (row) => [stateOf(row), row.reason && lines([row.reason])],
  Fingerprint: (row) => (row.has_listeners === false ? "no listeners" : row.fingerprint),
  Shared: (row) => sharedOf(row).join(", "),
  "Requests/s": (row) => figure(row, "per_second"),
  "Errors/s": (row) => figure(row, "errors_per_second"),
  Problems: (row) => [figure(row, "problems_total"), lines(row.causes)],
};

function floatingLine({ addresses, holders, successors }) {
  const held = `held by ${holders.join(" and ") || "no known balancer"}`;
  const tone = holders.length !== 1 ? "bad" : successors.length ? "good" : "warning";
  const ready = ` Ready to take over: ${successors.join(", ") || "none"}.`;
  return element("p", { id: "floating-address" }, `Floating address ${addresses.join(", ")} `, badge(held, tone), ready);
}

/** The first argument is the last answer of /api/v1/cluster/balancers. It `isOld` if a later request has failed. */
export function balancersTable({ name, error, balancers = [], floating_address }, isOld) {
  const hasShared = balancers.some((row) => sharedOf(row).length > 0);
  const titles = Object.keys(COLUMNS).filter((title) => title !== "Shared" || hasShared);
  const headings = ["Name", ...titles].map((title) => element("th", { scope: "col", role: "columnheader" }, title));
  const isLastKnown = (row) => isOld || (Boolean(error) && row.name !== name && row.state !== "missing");
  const rows = balancers.map((row) => tableRow({ ...row, isLastKnown: isLastKnown(row) }, titles, row.name === name));
  const differ = new Set(balancers.map((row) => row.fingerprint).filter(Boolean)).size > 1;
  return element(
    "div",
    { key: "balancers", id: "balancers" },
    element("h3", { id: "balancers-title" }, "Balancers"),
    floating_address && !isOld && floatingLine(floating_address),
    element(
      "table",
      { role: "table", "aria-labelledby": "balancers-title" },
      element("thead", { role: "rowgroup" }, element("tr", { role: "row" }, headings)),
      element("tbody", { role: "rowgroup" }, rows),
    ),
    differ && element("p", { class: "quiet" }, "These balancers do not all have the same routes and pools."),
  );
}

function tableRow(row, titles, isThisOne) {
  const remark = isThisOne && element("span", { class: "quiet" }, " this one");
  const isTroubled = !row.isLastKnown && (row.state === "missing" || row.problems_total > 0);
  const cell = (title) =>
    element("td", { class: "fact", role: "cell", "data-label": title }, COLUMNS[title](row) || NONE);
  return element(
    "tr",
    { key: row.name, role: "row", class: isTroubled && "troubled" },
    element("th", { scope: "row", role: "rowheader" }, row.name, remark),
    titles.map(cell),
  );
}
