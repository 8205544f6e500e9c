// The dialog for a backend: drain it, end its drain, or set its weight. An action affects one pool or all its pools.
//
// Invariant: a refresh changes only the list of states. An action affects only the pools that the dialog offered
// when it opened.

import { change, outcomeOf } from "./api.js";
import { byId, element, show } from "./elements.js";
import { failure, nameOf, number, withCode } from "./texts.js";

const ALL = "all";

export class BackendDialog {
  #address = "";
  #entries = [];
  #busy = false;
  #changed;

  /** `changed` is called after each action. */
  constructor(changed) {
    this.#changed = changed;
    byId("backend-pool").onchange = () => this.#fill();
    byId("drain").onclick = () => this.#apply({ state: "drain" }, "is drained");
    byId("undrain").onclick = () => this.#apply({ state: "active" }, "was undrained");
    byId("file-weight").onclick = () => this.#apply({ weight: "file" }, "has the weight in the file");
    byId("weight-form").onsubmit = (event) => {
      event.preventDefault();
      const weight = byId("weight").valueAsNumber;
      this.#apply({ weight }, `has the weight ${weight}`);
    };
  }

  open(row, hasCluster) {
    [this.#address, this.#entries] = [row.name, row.entries];
    const options = row.entries.map((entry, value) => element("option", { value }, nameOf(entry)));
    const all = options.length > 1 && element("option", { value: ALL }, `all ${number(options.length)} pools`);
    show(byId("backend-title"), `Backend ${row.name}`);
    show(byId("backend-pool"), options, all);
    if (!this.#busy) show(byId("backend-result"));
    byId("backend-pool").selectedIndex = 0;
    byId("pool-label").hidden = !all;
    byId("everywhere-label").hidden = !hasCluster;
    this.#fill();
    byId("backend-dialog").showModal();
  }

  /** Update the list of states from these table rows of backends. */
  update(rows) {
    if (!byId("backend-dialog").open) return;
    const present = rows.find((row) => row.name === this.#address)?.entries ?? [];
    const byName = new Map(present.map((entry) => [nameOf(entry), entry]));
    this.#entries = this.#entries.map((entry) => byName.get(nameOf(entry)) ?? { ...entry, isUnknown: true });
    this.#showStates();
  }

  #chosen() {
    const { value } = byId("backend-pool");
    return value === ALL ? this.#entries : [this.#entries[value]];
  }

  #fill() {
    const { backend } = this.#chosen()[0];
    byId("weight").value = backend.weight;
    // Only another cluster-wide change can undo a cluster-wide change.
    byId("everywhere").checked = backend.drained_by.includes("cluster") || backend.weight_by === "cluster";
    this.#showStates();
  }

  #showStates() {
    const item = (entry) => element("li", {}, element("b", {}, nameOf(entry)), `: ${stateOf(entry)}`);
    show(byId("backend-states"), this.#chosen().map(item));
  }

  async #apply(fields, done) {
    if (this.#busy) return;
    this.#busy = true;
    const body = byId("everywhere").checked ? { ...fields, cluster: true } : fields;
    const lines = [];
    show(byId("backend-result"), element("p", {}, "Waiting for the daemon…"));
    for (const { pool, backend } of this.#chosen()) {
      const path = `pools/${encodeURIComponent(pool)}/backends/${encodeURIComponent(backend.name)}`;
      const { answer, error } = await outcomeOf(change("PATCH", path, body));
      if (error) {
        lines.push(failure(`Pool ${pool}: ${error.message}.${error.code ? "" : " The result is unknown."}`));
        break;
      }
      const sentence = `${backend.name} ${done} in pool ${pool}${body.cluster ? ", at all balancers" : ""}.`;
      lines.push([sentence, ...(answer.notes ?? [])].map((text) => element("p", {}, withCode(text))));
    }
    show(byId("backend-result"), lines);
    this.#busy = false;
    this.#changed();
  }
}

function stateOf({ backend, isUnknown }) {
  if (isUnknown) return "no longer among the rows of the page";
  const where = backend.drained_by.includes("cluster") ? "in the whole cluster" : "at this balancer";
  const facts = [
    backend.health.replaceAll("_", " ") + (backend.evidence && ` (${backend.evidence})`),
    backend.drained && `drained ${where}`,
    `weight ${backend.weight}`,
    backend.weight_by && backend.file_weight !== null && `${backend.file_weight} in the file`,
    `${number(backend.in_flight)} in flight`,
  ];
  return facts.filter(Boolean).join(", ");
}
