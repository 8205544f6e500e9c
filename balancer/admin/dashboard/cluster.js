// Shows the cluster: its members, its leader, the balancers in it, and the locks. Without a cluster, it shows nothing.

import { balancersTable } from "./balancers.js";
import { byId, element, show } from "./elements.js";
import { badge, failure, number } from "./texts.js";

/**
 * `cluster` and `balancers` are the last answers of /api/v1/cluster and /api/v1/cluster/balancers. If one of them is
 * out of date, `error` has the reason.
 */
export function showCluster(cluster, balancers, error) {
  const section = byId("cluster");
  section.hidden = byId("cluster-link").hidden = !cluster.enabled && !error;
  const title = element("h2", { id: "cluster-title" }, "Cluster");
  show(
    section,
    element("div", { class: "heading" }, title, cluster.enabled && state(cluster)),
    error && failure(`The state of the cluster is not up to date: ${error.message}.`),
    cluster.error && failure(cluster.error),
    cluster.enabled && balancersTable(balancers, Boolean(error)),
    cluster.enabled && element("div", { class: "parts" }, members(cluster, balancers), locks(cluster)),
  );
}

function state({ reached, leader, embedded, engine }) {
  const [text, tone] = !reached ? ["not reached", "bad"] : leader ? [`leader ${leader}`, "good"] : ["no leader", "bad"];
  return element("p", {}, embedded ? `embedded, ${engine} ` : "etcd ", badge(text, tone));
}

function part(id, title, items, none) {
  const content = items.length ? element("ul", { class: "lines" }, items) : element("p", { class: "quiet" }, none);
  return element("div", { id }, element("h3", {}, title), content);
}

/** The members of an etcd are no balancers, so only a problem names a missing one. */
function members(cluster, { balancers = [] }) {
  const missing = balancers.filter((row) => row.state === "missing").map((row) => row.name);
  const items = cluster.members.map(({ name, leader, learner }) => {
    const role = leader ? " leader" : learner && " learner";
    const mark = cluster.embedded && missing.includes(name) && [" ", badge("missing", "bad")];
    return element("li", { key: name }, name, role && element("span", { class: "quiet" }, role), mark);
  });
  return part("members", cluster.reached ? "Members" : "Members, as last known", items, "unknown");
}

function locks({ locks: listed, locks_total: total, locks_note: note, reached }) {
  const items = listed.map((lock) =>
    element(
      "li",
      { key: lock.name },
      element("b", {}, lock.name),
      ` is held by ${lock.holder} `,
      element("span", { class: "quiet" }, `token ${lock.token}`),
      lock.waiting.length > 0 && element("p", { class: "quiet" }, `Waiting: ${lock.waiting.join(", ")}`),
    ),
  );
  if (note) items.push(element("li", { class: "quiet" }, note));
  const title = total > listed.length ? `Locks: ${number(listed.length)} of ${number(total)}` : "Locks";
  return part("locks", title, items, reached ? "No lock is held." : "unknown");
}
