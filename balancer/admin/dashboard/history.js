// Fetches and keeps the curves of the rows that the page shows.
//
// Invariant: each curve is fetched at most once for each new point, because curves are the most expensive request.

import { read } from "./api.js";

// A request may have 200 names and a head of 16 KiB. Half of the head is left for cookies and the token.
const NAMES_MAX = 200;
const QUERY_MAX = 8000;
const LATE_MS = 1000; // the daemon adds each point slightly after its due time

export class History {
  #curves = new Map(); // by kind and name
  #expires = 0; // on the clock of `performance.now`
  #fetched = new Set(); // the curves that were fetched since the last point
  /** The time at which the first point began, or Infinity. */
  start = Infinity;

  /** Return the lists of /api/v1/history for one row, with `times` and `step` in milliseconds, or undefined. */
  of(kind, name) {
    return this.#curves.get(`${kind} ${name}`);
  }

  /** Fetch what is missing or old. `names` has a list for each kind. `now` is the daemon's time. Throws ApiError. */
  async update(names, now) {
    if (performance.now() >= this.#expires) this.#beginStep();
    for (const [kind, all] of Object.entries(names)) {
      for (const batch of batches(all.filter((name) => !this.#fetched.has(`${kind} ${name}`)))) {
        const query = [["kind", kind], ["fine", 1], ...batch.map((name) => ["name", name])];
        this.#keep(kind, await read("history", query), now);
      }
    }
  }

  #beginStep() {
    for (const key of this.#curves.keys()) if (!this.#fetched.has(key)) this.#curves.delete(key);
    this.#fetched.clear();
  }

  #keep(kind, answer, now) {
    const step = answer.step_s * 1000;
    const times = answer.times.map(Date.parse);
    if (this.#fetched.size === 0) {
      const age = Math.max(now - (times.at(-1) ?? now) - LATE_MS, 0);
      this.#expires = performance.now() + step - (age % step);
    }
    this.start = (times[0] ?? Infinity) - step;
    for (const [name, lists] of Object.entries(answer.curves)) {
      this.#curves.set(`${kind} ${name}`, { ...lists, times, step });
      this.#fetched.add(`${kind} ${name}`);
    }
  }
}

function* batches(names) {
  let batch = [];
  let length = 0;
  for (const name of new Set(names)) {
    const more = String(new URLSearchParams({ name })).length + 1;
    if (batch.length === NAMES_MAX || (batch.length && length + more > QUERY_MAX)) {
      yield batch;
      [batch, length] = [[], 0];
    }
    batch.push(name);
    length += more;
  }
  if (batch.length) yield batch;
}
