// The dialog for a backend: drain it, end its drain, or set its weight. An action affects one pool or all its pools.
//
// Invariant: a refresh changes only the list of states. An action affects only the pools that the dialog offered
// when it opened, and its scope is always the one that the checkbox shows.

import { change, outcomeOf } from "./api.js";
import { byId, element, show } from "./elements.js";
import { failure, nameOf, number, withCode } from "./texts.js";

const ALL = "all";

export class BackendDialog {
  #address = "";
  #entries = [];
  #opening = 0; // counts the openings, so that a late answer is not taken for one about the present backend
  #drained = new Set(); // the pools that this opening has drained, which a refresh may not have shown yet
  #busy = false;
  #changed;

  /** `changed` is called after each action. */
  constructor(changed) {
    this.#changed = changed;
    byId("backend-pool").onchange = () => this.#fill();
    byId("drain").onclick = () => this.#applyIfWanted({ state: "drain" }, "is drained");
    byId("undrain").onclick = () => this.#apply({ state: "active" }, "was undrained");
    byId("file-weight").onclick = () => this.#apply({ weight: "file" }, "has the weight in the file");
    byId("weight-form").onsubmit = (event) => {
      event.preventDefault();
      const weight = byId("weight").valueAsNumber;
      if (weight === 0) this.#applyIfWanted({ weight }, "has the weight 0");
      else this.#apply({ weight }, `has the weight ${weight}`);
    };
  }

  open(row, hasCluster) {
    [this.#address, this.#entries] = [row.name, row.entries];
    const options = row.entries.map((entry, value) => element("option", { value }, nameOf(entry)));
    const all = options.length > 1 && element("option", { value: ALL }, `all ${number(options.length)} pools`);
    show(byId("backend-title"), `Backend ${row.name}`);
    show(byId("backend-pool"), options, all);
    this.#opening++;
    this.#drained.clear();
    this.#busy = false;
    const drained = row.entries.filter(({ backend }) => backend.drained);
    const first = drained[0] ?? row.entries.find(({ backend }) => backend.weight_by) ?? row.entries[0];
    byId("backend-pool").value = drained.length > 1 ? ALL : row.entries.indexOf(first);
    byId("pool-label").hidden = !all;
    byId("everywhere-label").hidden = !hasCluster;
    this.#fill();
    byId("backend-dialog").showModal();
  }

  /** Come back with the same choices after the page has asked for the token. */
  reopen() {
    show(byId("backend-result"), element("p", {}, "The token is accepted. Nothing was changed yet, so choose again."));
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

  #mayBeDrained(pool, backend) {
    return backend.drained || Object.keys(backend.drained_addresses).length > 0 || this.#drained.has(pool);
  }

  #fill() {
    const isWide = ({ backend, cluster }) =>
      cluster || backend.drained_by.includes("cluster") || backend.weight_by === "cluster";
    byId("weight").value = this.#chosen()[0].backend.weight;
    byId("everywhere").checked = this.#chosen().every(isWide);
    if (!this.#busy) show(byId("backend-result"));
    this.#showStates();
  }

  #showStates() {
    const item = (entry) => element("li", {}, element("b", {}, nameOf(entry)), `: ${stateOf(entry)}`);
    show(byId("backend-states"), this.#chosen().map(item));
  }

  /** Ask first if the change leaves a pool without a working backend. */
  #applyIfWanted(fields, done) {
    const pools = this.#chosen().filter((entry) => entry.is_last).map((entry) => entry.pool);
    if (this.#busy || !pools.length) return this.#apply(fields, done);
    const text = `This is the last working backend of pool ${pools.join(", ")}. Without it, requests to the pool fail.`;
    const button = (id, label) => element("button", { key: id, id, type: "button" }, label);
    show(byId("backend-result"), warning(text), button("keep", "Keep it"), button("go-on", "Take it out of use"));
    byId("keep").onclick = () => {
      show(byId("backend-result"));
      byId("drain").focus();
    };
    byId("go-on").onclick = () => {
      byId("undrain").focus();
      this.#apply(fields, done);
    };
    byId("keep").focus();
  }

  async #apply(fields, done) {
    if (this.#busy) return;
    this.#busy = true;
    const [opening, chosen] = [this.#opening, this.#chosen()];
    const body = { ...fields, cluster: byId("everywhere").checked };
    const lines = [];
    let failed = null;
    show(byId("backend-result"), element("p", {}, "Waiting for the daemon…"));
    for (const { pool, backend } of chosen) {
      const path = `pools/${encodeURIComponent(pool)}/backends/${encodeURIComponent(backend.name)}`;
      const { answer, error } = await outcomeOf(change("PATCH", path, body));
      if (error) {
        const unknown = error.code ? "" : " The result is unknown.";
        failed = failure(withCode(`${backend.name} in pool ${pool}: ${forDialog(error.message)}.${unknown}`));
        break;
      }
      const wasIdle = fields.state === "active" && !body.cluster && !this.#mayBeDrained(pool, backend);
      const result = wasIdle ? "was not drained" : done;
      if (fields.state === "drain") this.#drained.add(pool);
      else if (fields.state) this.#drained.delete(pool);
      const sentence = `${backend.name} ${result} in pool ${pool}${body.cluster ? ", at all balancers" : ""}.`;
      lines.push(element("p", {}, sentence), (answer.notes ?? []).map((note) => warning(forDialog(note))));
    }
    if (opening === this.#opening) {
      show(byId("backend-result"), lines, failed);
      if (fields.weight === "file" && !failed) byId("weight").value = chosen[0].backend.file_weight ?? "";
      this.#busy = false;
    } else if (failed) show(byId("backend-result"), failed);
    this.#changed();
  }
}

const warning = (text) => element("p", { class: "warning" }, withCode(text));

/** The daemon words its advice for the command line, where options take the place of the checkbox. */
const forDialog = (text) =>
  text.replace(/\b(with)(out)? --(cluster|local)\b/gi, (_, word, out, option) => {
    const isChecked = (option === "cluster") !== Boolean(out);
    return `${word}${isChecked ? "" : "out"} "At all balancers"`;
  });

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
