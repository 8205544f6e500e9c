// Keeps the state of the page, refreshes it from the admin API, and connects the controls.
//
// Invariant: one refresh runs at a time. Automatic refreshes stop while the tab is hidden or the page is paused.

import { forgetToken, hasToken, keepToken, outcomeOf, read, refusals, takeTokenFromAddress } from "./api.js";
import { BackendDialog } from "./backend_dialog.js";
import { showCache } from "./cache.js";
import { showCluster } from "./cluster.js";
import { showDecisions } from "./decisions.js";
import { byId, element, show } from "./elements.js";
import { eventsOf, showEvents } from "./events.js";
import { History } from "./history.js";
import { Axis } from "./plots.js";
import { headline, placeOf, showProblems } from "./problems.js";
import { ReloadDialog } from "./reload_dialog.js";
import { KINDS, rowsOf, showTables } from "./tables.js";
import { clock, shortVersion } from "./texts.js";
import { ALL_TRAFFIC, showTimeline, timeAt } from "./timeline.js";

const RETRY_S = 2; // the pause between refreshes, until the daemon suggests its own value
const USUAL_ROWS = 50; // with more rows, the page refreshes less often, because plots are work for the daemon
const TYPING_MS = 250; // the filter waits this long for further keystrokes

const history = new History();
const backendDialog = new BackendDialog(refresh);
new ReloadDialog(refresh);

const errors = {}; // why the last request for the overview, the events or the history has failed
let overview = null;
let firstVersion = null; // the version that has served the files of this page
let events = [];
let eventsTotal = 0;
let cluster = { enabled: false };
let balancers = {};
let largeRow = ALL_TRAFFIC; // the row that the large plots show
let cursor = null;
let paused = false;
let asksForToken = false; // the form is open
let isTokenUntried = false; // the daemon has not answered since the token was entered
let interrupted = null; // the dialog that the form has closed

// ---- refreshing

let timer;
let running = false;
let wantedAgain = false;
let askingCluster = false;

async function refresh() {
  clearTimeout(timer);
  wantedAgain = running;
  if (running) return;
  running = true;
  try {
    await fetchAll();
  } finally {
    running = false;
    if (wantedAgain) refresh();
    else if (!needsToken()) refreshIn(pauseSeconds() * 1000);
  }
}

function pauseSeconds() {
  if (!overview) return RETRY_S;
  const hasManyRows = KINDS.some((kind) => rowsOf(overview, kind).length > USUAL_ROWS);
  return overview.refresh_s * (hasManyRows ? 2 : 1);
}

function refreshIn(ms) {
  clearTimeout(timer);
  timer = setTimeout(() => document.hidden || paused || refresh(), ms);
}

async function fetchAll() {
  if (isTokenUntried) await checkToken();
  const selection = { match: byId("match").value.trim(), sort: byId("sort").value, limit: byId("limit").value };
  const { answer, error } = await outcomeOf(read("overview", selection));
  errors.overview = error;
  if (answer) {
    overview = { ...answer, isFiltered: selection.match !== "" };
    firstVersion ??= answer.version;
  }
  if (needsToken()) forgetData();
  showState();
  if (error) return cluster.enabled && showCluster(cluster, balancers, error);
  showTraffic();
  fetchCluster();
  await Promise.all([fetchEvents(), fetchHistory()]);
  showTraffic();
}

/** What a token has opened must not come back on screen without it. */
function forgetData() {
  [overview, events, eventsTotal, cluster, balancers] = [null, [], 0, { enabled: false }, {}];
  showEvents(events, eventsTotal);
  showCluster(cluster, balancers);
  show(byId("daemon"));
  show(byId("announcement"));
  show(byId("updated"));
}

async function fetchEvents() {
  const { answer, error } = await outcomeOf(read("events", { fold: 1 }));
  errors.events = error;
  if (answer) [events, eventsTotal] = [eventsOf(answer), answer.total];
  showEvents(events, eventsTotal, error);
}

async function fetchHistory() {
  const names = Object.fromEntries(KINDS.map((kind) => [kind, rowsOf(overview, kind).map((row) => row.name)]));
  names[largeRow.kind].push(largeRow.name);
  errors.history = (await outcomeOf(history.update(names, Date.parse(overview.time)))).error;
}

/** A cluster without a majority answers slowly. So a refresh does not wait for this request. */
async function fetchCluster() {
  if (askingCluster) return;
  askingCluster = true;
  const { answer, error } = await outcomeOf(read("cluster"));
  const rows = answer?.enabled ? await outcomeOf(read("cluster/balancers")) : {};
  askingCluster = false;
  cluster = answer ?? cluster;
  balancers = rows.answer ?? balancers;
  showCluster(cluster, balancers, error ?? rows.error ?? (cluster.enabled && errors.overview));
  showTop();
}

// ---- showing

const needsToken = () => errors.overview?.code === "token_required";
const changes = () => events.filter((event) => event.isChange);
const axis = () => new Axis(Math.min(history.start, ...changes().map(({ time }) => time)), Date.parse(overview.time));

function showState() {
  const isStale = Boolean(errors.overview);
  showTokenForm();
  show(byId("notice"), notice());
  byId("data").hidden = !overview || needsToken();
  byId("data").classList.toggle("stale", isStale);
  const present = isStale || !overview ? "No answer" : headline(overview);
  const state = needsToken() ? "Token required" : present;
  document.title = `${state} · balancer ${location.host}`;
  if (!overview) return;
  const version = element("span", { title: overview.version }, shortVersion(overview.version));
  show(byId("daemon"), `${location.host} · version `, version, ` · generation ${overview.generation}`);
  show(byId("updated"), `as of ${clock(Date.parse(overview.time))}`);
  showTop();
  showCache(overview.cache);
  // A screen reader reads this text when it changes. So it must not contain traffic figures.
  const [first] = overview.problems;
  show(byId("announcement"), !isStale && (first ? `${state}. The first is at ${placeOf(first)}.` : state));
  backendDialog.update(overview.backends.rows);
}

function showTop() {
  if (!overview) return;
  showProblems(overview, Boolean(errors.overview), cluster.enabled);
  showDecisions(overview, balancers);
}

function notice() {
  const line = (tone, title, ...text) => element("p", { class: tone }, element("b", {}, title), " ", text);
  if (needsToken()) return null;
  const age = overview ? `The page shows the state of ${clock(Date.parse(overview.time))}.` : "";
  if (errors.overview) {
    const { code, message } = errors.overview;
    const title = code ? `The daemon refuses the request: ${message}.` : `The daemon does not answer: ${message}.`;
    return line("bad", title, age, !paused && " The page keeps trying.");
  }
  if (paused) return line("warning", "Paused.", age);
  if (!overview || overview.version === firstVersion) return null;
  return line("plain", `Version ${overview.version} runs now.`, element("a", { href: "" }, "Load its page"));
}

function showTokenForm() {
  byId("token-form").hidden = !asksForToken;
  byId("reload").hidden = byId("pause").hidden = byId("close-token").hidden = needsToken();
  byId("enter-token").hidden = hasToken() || asksForToken;
  byId("forget-token").hidden = !hasToken();
}

function askForToken() {
  if (hasToken()) show(byId("token-refused"), "The daemon has refused the token.");
  forgetToken();
  interrupted = document.querySelector("dialog[open]") ?? interrupted;
  interrupted?.close();
  asksForToken = true;
  showTokenForm();
  byId("token").focus();
}

function closeTokenForm() {
  asksForToken = false;
  show(byId("token-refused"));
  showTokenForm();
}

function tryToken() {
  closeTokenForm();
  isTokenUntried = true;
  refresh();
}

/** Without a written token, the daemon shows its data to everybody. So only a closed path reveals a wrong token. */
async function checkToken() {
  isTokenUntried = false;
  const { error } = await outcomeOf(read("process"));
  if (error && !error.code) isTokenUntried = hasToken();
  if (error) return;
  if (interrupted === byId("backend-dialog")) backendDialog.reopen();
  else if (interrupted) byId("reload").click();
  interrupted = null;
}

function showTraffic() {
  if (!overview) return;
  showLargePlots();
  showTables(overview, history, axis(), changes(), largeRow);
}

function showLargePlots() {
  const curve = history.of(largeRow.kind, largeRow.name);
  showTimeline(largeRow, curve, axis(), changes(), { cursor, error: errors.history });
}

// ---- controls

function choose(row) {
  largeRow = row;
  showTraffic();
  if (overview && !history.of(row.kind, row.name)) refresh();
}

function pointAt(time) {
  if (time === cursor) return;
  cursor = time;
  showLargePlots();
}

byId("token-form").onsubmit = (event) => {
  event.preventDefault();
  keepToken(byId("token").value.trim());
  byId("token").value = "";
  tryToken();
};
byId("enter-token").onclick = askForToken;
byId("close-token").onclick = () => {
  interrupted = null;
  closeTokenForm();
};
refusals.addEventListener("token_required", askForToken);
addEventListener("hashchange", () => takeTokenFromAddress() && tryToken());
byId("forget-token").onclick = () => {
  forgetToken();
  forgetData();
  byId("data").hidden = true;
  refresh();
};
byId("pause").onclick = () => {
  paused = !paused;
  show(byId("pause"), paused ? "Resume" : "Pause");
  if (paused) show(byId("notice"), notice());
  else refresh();
};

let typing;
byId("selection").onsubmit = (event) => event.preventDefault();
byId("selection").oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(refresh, TYPING_MS);
};
byId("all-events").onchange = () => showEvents(events, eventsTotal, errors.events);
byId("data").onclick = (event) => {
  const { kind, name, backend } = event.target.closest("[data-kind], [data-backend]")?.dataset ?? {};
  if (backend) backendDialog.open(overview.backends.rows.find((row) => row.name === backend), cluster.enabled);
  if (kind) {
    event.preventDefault();
    window.history.pushState({ kind, name }, "");
    choose({ kind, name });
    byId("timeline").scrollIntoView();
    byId("timeline").focus();
  }
};
addEventListener("popstate", ({ state }) => choose(state ?? ALL_TRAFFIC));

byId("timeline").onpointermove = (event) => pointAt(timeAt(event, axis()));
byId("events").onpointermove = ({ target }) => pointAt(Number(target.closest("li")?.dataset.time) || null);
byId("timeline").onpointerleave = byId("events").onpointerleave = () => pointAt(null);
addEventListener("resize", () => {
  if (!overview) return;
  showTop();
  showLargePlots();
});
document.addEventListener("visibilitychange", () => needsToken() || refreshIn(0));

if (takeTokenFromAddress()) tryToken();
else refresh();
