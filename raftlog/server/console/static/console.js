// The console's entry point: polls this node for the cluster's state once a second, and shows the selected page.

import { consoleOf, showCluster } from "./cluster.js";
import { $, Refused, ask, make, showAll, showOptions, text, withCode } from "./dom.js";
import { MAX_DELAY, place, refreshMachine, showMachine, showShard, showViewAge } from "./machine.js";
import { secondsWanted, showPlots } from "./plots.js";
import { clock, inZone, zone } from "./units.js";

let last = null;
let lastAt = Date.now();
let health = { kind: "", label: "Connecting…" };

/** Show the cluster's health, unless a part of the page is too old to vouch for it. */
function showBadge() {
  const isSilent = last !== null && Date.now() - lastAt > MAX_DELAY + 1000;
  const isHeld = [...document.querySelectorAll(".held")].some((part) => part.checkVisibility());
  const isOld = (showViewAge() || isSilent || isHeld) && health.kind !== "bad";
  document.body.classList.toggle("silent", isSilent || Boolean(health.isFailure));
  $("#health").className = `health ${isOld ? "fair" : health.kind}`;
  text("#health", isOld ? `Out of date${isSilent ? `: the state at ${clock(last.now)}` : ""}` : health.label);
  text("#zone", `Times are in ${zone()}`);
}

function showProblems(lines, links = []) {
  $("#problems").hidden = lines.length === 0;
  showAll($("#problems ul"), [...lines.map((line) => ({ line })), ...links], ({ line, href }) =>
    make("li", {}, ...(href ? [make("a", { href }, line)] : withCode(inZone(line)))),
  );
}

function showHealth(state) {
  const good = state.healthy && state.problems.length === 0;
  health = state.healthy ? { kind: good ? "good" : "fair", label: good ? "Serving" : "Serving, with warnings" } : { kind: "bad", label: "Not serving" };
  $("#problems").className = state.healthy ? "fair" : "";
  showProblems(state.verdict ? [state.verdict, ...state.problems] : state.problems);
}

function showSilence(error) {
  const isRefused = error instanceof Refused;
  health = { kind: "bad", label: error.isDenied ? "Access denied" : isRefused ? "Not available" : "No response", isFailure: true };
  const node = last?.self ?? "This node";
  const advice = error.isDenied ? " Reload the page to enter another token." : "";
  const since = last ? ` This page shows the state at ${clock(last.now)}.` : "";
  const others = (last?.nodes ?? []).filter((node) => consoleOf(node) && node.node !== last.self);
  $("#problems").className = "";
  showProblems(
    [`${node} ${isRefused ? `rejects the request. ${error.message}${advice}` : "does not respond."}${since}`],
    others.map((node) => ({ line: `Open the console of ${node.node}`, href: consoleOf(node) })),
  );
}

function showTabs(state, machine) {
  const machineOf = (name) => (Object.hasOwn(state.machine_of, name) ? state.machine_of[name] : name);
  const whole = machineOf(machine);
  const tabs = ["", ...new Set(state.names.map(machineOf))].map((name) => ({ name, current: name === whole }));
  const shards = state.names.filter((name) => name !== whole && machineOf(name) === whole);
  showOptions("#shard", [whole, ...shards]);
  if ($("#shard").value !== machine) $("#shard").value = machine;
  $("#shard-choice").hidden = shards.length === 0;
  if (shards.length && !state.names.includes(machine)) $("#entries-section").hidden = true; // each shard has its own log
  showAll($("nav"), tabs, ({ name, current }) => make("a", { href: `#/${name}`, ariaCurrent: current ? "page" : null }, name || "Cluster"), true);
  showOptions("#entries-machine", state.names);
  $("#entries-choice").hidden = Boolean(machine) || state.names.length < 2;
  text("#cluster", state.cluster ? `cluster ${state.cluster}, through ${state.self}` : state.self);
  document.title = `${state.healthy ? "" : "⚠ "}${machine || "Cluster"} · raftlog`;
}

function showEntries(state) {
  showAll($("#entries"), state.entries, ({ index, time, text: call, internal, outcome, reason }) => {
    const result = outcome && make("span", { className: "outcome" }, make("b", {}, outcome), reason && ` ${inZone(reason)}`);
    const what = make("span", { className: "what" }, make("span", { className: internal ? "call internal" : "call" }, call), result);
    return make("li", { className: outcome ?? "" }, make("span", { className: "at" }, `${index} ${clock(time)}`), what);
  });
}

async function refresh() {
  const { machine } = place();
  const seconds = machine ? 0 : secondsWanted();
  const state = await ask("state", { machine: machine || $("#entries-machine").value, seconds }, null, 12).catch(showSilence);
  if (!state || machine !== place().machine) return;
  [last, lastAt] = [state, Date.now()];
  showTabs(state, machine);
  showHealth(state);
  showEntries(state);
  if (machine) return refreshMachine(state);
  showCluster(state);
  showPlots(state, seconds);
}

function showPlace() {
  const { machine, at } = place();
  $("#cluster-page").hidden = Boolean(machine);
  $("#machine-page").hidden = !machine;
  $("#entries-section").hidden = Boolean(at);
  if (last) showTabs(last, machine);
  if (machine) showMachine(true);
}

addEventListener("hashchange", () => (showPlace(), refresh()));
$("#entries-machine").onchange = $("#span").onchange = refresh;
$("#shard").onchange = () => showShard($("#shard").value);
$("#notice button").onclick = () => ($("#notice").hidden = true);
$("#confirm-cancel").onclick = () => $("#confirm").close("no");

addEventListener("visibilitychange", showBadge);
setInterval(showBadge, 200);

showBadge();
showPlace();
while (true) {
  if (!document.hidden) await refresh();
  await new Promise((done) => setTimeout(done, 1000));
}
