// Shows what operators have decided: blocks, maintenance, drains, weights, added backends and deployments.
//
// Invariant: the daemon has one list for this page and for `balancer status`, and the page shows entries of any kind.

import { byId, element, show } from "./elements.js";
import { badge, moment, number, timeLeft, withCode } from "./texts.js";

const OPEN_MAX = 3; // further decisions are folded, so that the plots stay in sight

/** `balancers` is the last answer of /api/v1/cluster/balancers, which has the local decisions of the others. */
export function showDecisions({ decisions, decisions_total: total, time }, { name, balancers = [] }) {
  const others = balancers.filter((row) => row.name !== name && row.local_decisions.length > 0);
  const items = [...decisions.map((decision) => item(decision, Date.parse(time))), ...others.map(itemOfOther)];
  const section = byId("decisions");
  section.hidden = !items.length;
  show(
    section,
    element("div", { class: "heading" }, element("h2", { id: "decisions-title" }, "Decisions in force")),
    element("ol", {}, items.slice(0, OPEN_MAX)),
    items.length > OPEN_MAX &&
      element(
        "details",
        {},
        element("summary", {}, `${number(total + others.length - OPEN_MAX)} more`),
        element("ol", {}, items.slice(OPEN_MAX)),
        total > decisions.length && element("p", {}, withCode("`balancer status --all` prints the rest.")),
      ),
  );
}

function item({ pool, kind, name, text, remedy, aim, until }, now) {
  const end = until && Date.parse(until);
  const title = pool ? `pool ${pool}` : kind === "maintenance" ? `route ${name}` : name;
  const rest = text.startsWith(`${title}: `) ? text.slice(title.length + 2) : text;
  return entry(
    `${pool} ${kind} ${name}`,
    [title, kind === "maintenance" && [" ", badge("maintenance", "warning")]],
    end ? `ends in ${timeLeft(end - now)}, at ${moment(end, now)}` : "has no end",
    element("p", {}, withCode(rest.replace(` until ${until}`, ""))),
    element("p", { class: "remedy" }, element("b", {}, `To ${aim}: `), withCode(remedy)),
  );
}

function itemOfOther({ name, local_decisions: texts }) {
  const advice = element("p", { class: "remedy" }, withCode(`\`balancer status\` at ${name} says how to end this.`));
  return entry(name, `balancer ${name}`, "only there", texts.map((text) => element("p", {}, text)), advice);
}

function entry(key, title, remark, ...lines) {
  const head = element("div", {}, element("h3", {}, title), element("p", { class: "quiet" }, remark));
  return element("li", { key, class: "decision" }, head, element("div", {}, lines));
}
