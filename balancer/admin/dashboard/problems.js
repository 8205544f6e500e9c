// Shows what is wrong, with its remedy.
//
// Invariant: the daemon decides what a problem is and which one comes first, as it does for `balancer status`.

import { byId, element, show } from "./elements.js";
import { counted, moment, number, withCode } from "./texts.js";

// Further problems are folded, so that the plots stay in sight. On a phone, the backends stay in sight.
const openMax = () => (matchMedia("(max-width: 700px)").matches ? 2 : 4);

const NAMES_MAX = 3;

/** Sum up an overview in a few words, with the other balancers that its problems are about. */
export function headline(overview) {
  const { problems, problems_total: total } = overview;
  if (!total) return withoutProblems(overview).text;
  const others = [...new Set(problems.flatMap((problem) => problem.balancers))];
  if (!others.length) return counted(total, "problem");
  const more = others.length > NAMES_MAX ? ` and ${number(others.length - NAMES_MAX)} more` : "";
  const also = problems.every((problem) => problem.balancers.length) ? "" : ", also";
  return `${counted(total, "problem")}${also} at ${others.slice(0, NAMES_MAX).join(", ")}${more}`;
}

/** Requests that a block or a maintenance refuses are no failures, but the page must not call that state well. */
function withoutProblems({ checking, waits_for_cluster: waits, routes_in_maintenance: closed, blocks }) {
  const refusing = [closed && `${counted(closed, "route")} in maintenance`, blocks && counted(blocks, "block")];
  if (closed || blocks) return { text: refusing.filter(Boolean).join(", "), tone: closed ? "warning" : "plain" };
  if (waits) return { text: "Waiting for the cluster", tone: "plain" };
  if (checking) return { text: `Checking ${counted(checking, "backend")}`, tone: "plain" };
  return { text: "All is well", tone: "good" };
}

/** Return the names of the affected parts, as `Problem.place` does in the daemon. */
export function placeOf(problem) {
  const named = ["listener", "route", "pool"].filter((kind) => problem[kind] !== null);
  const place = named.map((kind) => `${kind} ${problem[kind]}`).join(", ");
  const isOfBackend = problem.backend !== null && !problem.kind.startsWith("pool_"); // else the text names it
  return isOfBackend ? `${place}: ${problem.backend}` : place || problem.subject;
}

/** `isStale` is true if the overview is old. The page must then not claim that all is well. */
export function showProblems(overview, isStale, hasCluster) {
  const { problems, problems_total: total, time, last_minute: minute } = overview;
  const items = problems.map((problem) => item(problem, Date.parse(time)));
  const [section, open] = [byId("problems"), openMax()];
  const scope = hasCluster ? " at this balancer" : "";
  const totals = `Last minute${scope}: ${counted(minute.requests, "request")}, ${number(minute.errors)} failed`;
  section.className = `card ${total ? "bad" : isStale ? "plain" : withoutProblems(overview).tone}`;
  show(
    section,
    element(
      "div",
      { class: "heading" },
      element("h2", { id: "problems-title" }, isStale && !total ? "The present state is unknown" : headline(overview)),
      !total && element("p", {}, `The balancer ${isStale ? "last reported" : "reports"} no problem.`),
      !isStale && element("p", { id: "totals" }, totals),
    ),
    total > 0 && element("ol", {}, items.slice(0, open)),
    total > open &&
      element(
        "details",
        {},
        element("summary", {}, `${number(total - open)} more`),
        element("ol", {}, items.slice(open)),
        total > items.length && element("p", {}, withCode("`balancer status --all` prints the rest.")),
      ),
  );
}

const detail = (text) => element("li", {}, withCode(text));

function item(problem, now) {
  const place = placeOf(problem);
  const kind = ["pool", "route", "listener"].find((each) => problem[each] !== null);
  const link = kind && { href: "#timeline", "data-kind": kind, "data-name": problem[kind] };
  return element(
    "li",
    { key: `${problem.kind} ${place} ${problem.balancers}`, class: "problem" },
    element(
      "div",
      {},
      element("h3", {}, link ? element("a", link, place) : place),
      problem.since && element("p", { class: "quiet" }, `since ${moment(Date.parse(problem.since), now)}`),
    ),
    element(
      "div",
      {},
      element("p", {}, withCode(problem.text)),
      problem.details.length > 0 && element("ul", { class: "details" }, problem.details.map(detail)),
      element("p", { class: "remedy" }, element("b", {}, "Remedy: "), withCode(problem.remedy)),
    ),
  );
}
