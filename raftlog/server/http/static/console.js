// The console: asks this node for the cluster's state once a second and shows it. All text is set as text, never as HTML.

import { draw } from "./plot.js";

const $ = (selector) => document.querySelector(selector);
const count = (value) => (value == null ? "" : value.toLocaleString("en"));
const MOST_SECONDS = 600;
const LEAST_SECONDS = 60;

function bytes(value) {
  if (value == null) return "";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${value >= 10 || unit === 0 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

const perSecond = (value) => `${count(Math.round(value))}/s`;
const milliseconds = (value) => `${(value * 1000).toPrecision(value < 0.1 ? 2 : 3)} ms`;

const PLOTS = [
  ["Commands", "commands", perSecond],
  ["Time to commit", "commit", milliseconds],
  ["Time to sync", "sync", milliseconds],
  ["Entries behind the leader", "behind", count],
];

function text(selector, value) {
  const target = $(selector);
  if (target.textContent !== value) target.textContent = value;
}

// -- what is wrong

function showHealth(state) {
  const good = state.healthy && state.problems.length === 0;
  const health = $("#health");
  health.className = `health ${good ? "good" : state.healthy ? "fair" : "bad"}`;
  text("#health", state.healthy ? (good ? "Serving" : "Serving, with remarks") : "Not serving");
  const lines = state.verdict ? [state.verdict, ...state.problems] : state.problems;
  $("#problems").hidden = lines.length === 0;
  const list = $("#problems ul");
  if (JSON.stringify(lines) === list.dataset.shown) return;
  list.dataset.shown = JSON.stringify(lines);
  list.replaceChildren(
    ...lines.map((line) => Object.assign(document.createElement("li"), { textContent: line })),
  );
}

// -- members and machines: rows are kept and changed in place, so that the keyboard's focus stays where it is

const MEMBER_CELLS = ["", "Behind#", "Applied#", "Snapshot#", "Log#", "Free on disk#", "Release", "Address"];
const MACHINE_CELLS = ["Class", "Leader", "Preferred", "Term#", "Committed#", "Behind"];
let nodes = [];

// A row with these values; a label that ends in # is that of a number.
function row(id, labels, values, act) {
  const made = document.getElementById(id) ?? newRow(id, labels, act);
  values.forEach((value, number) => {
    if (made.children[number].textContent !== value) made.children[number].textContent = value;
  });
  return made;
}

function newRow(id, labels, act) {
  const made = Object.assign(document.createElement("tr"), { id });
  made.append(Object.assign(document.createElement("th"), { scope: "row" }));
  for (const label of labels) {
    const cell = document.createElement("td");
    if (label) cell.dataset.label = label.replace("#", "");
    cell.className = label.endsWith("#") ? "number" : ["", "Leader"].includes(label) ? "role" : "";
    made.append(cell);
  }
  const actions = Object.assign(document.createElement("td"), { className: "actions" });
  const button = (label, action) => {
    const pressed = Object.assign(document.createElement("button"), { type: "button", textContent: label });
    pressed.dataset.action = action;
    pressed.addEventListener("click", () => act(action, made.dataset));
    return pressed;
  };
  actions.append(button("Make leader", "transfer"), " ", button("Take snapshot", "snapshot"));
  made.append(actions);
  return made;
}

function showRows(selector, rows) {
  const body = $(`${selector} tbody`);
  if (rows.length !== body.children.length || rows.some((made, n) => body.children[n] !== made)) {
    body.replaceChildren(...rows);
  }
}

// Whether an action makes sense at a node, by its role in a group.
const may = (action, role) => (action === "transfer" ? ["follower"] : ["leader", "follower", "learner"]).includes(role);
const sum = (groups, key) => groups.reduce((total, group) => total + group[key], 0);

function showMembers(state) {
  showRows("#members", state.nodes.map((node) => {
    const groups = node.groups;
    const leads = groups?.filter((group) => group.role === "leader").length;
    const [role, ...indexes] = groups
      ? [node.voter ? `leads ${leads} of ${groups.length}` : node.role, sum(groups, "lag"), sum(groups, "applied"), sum(groups, "snapshot")]
      : [node.role, node.lag, node.applied, node.snapshot];
    const made = row(`node-${node.id ?? node.address}`, MEMBER_CELLS, [
      node.node ?? node.address, role, ...indexes.map(count),
      bytes(node.log_bytes), bytes(node.free_bytes), node.version ?? "", node.address,
    ], actOnNode);
    made.className = leads || node.role === "leader" ? "leader" : node.role === "unreachable" ? "away" : "";
    Object.assign(made.dataset, { name: node.node ?? "", node: node.id ?? "", address: node.address });
    const [transfer, snapshot] = made.querySelectorAll("button");
    transfer.hidden = !state.may_act || Boolean(groups) || !may("transfer", node.role);
    snapshot.hidden = !state.may_act || !may("snapshot", node.role);
    return made;
  }));
}

// The nodes at which an action for a machine makes sense.
const candidates = (action, machine) =>
  nodes.filter((node) => node.groups?.some((group) => group.name === machine && may(action, group.role)));

function showMachines(state) {
  const machines = state.machines ?? [];
  $("#machines-section").hidden = $("#entries-choice").hidden = machines.length === 0;
  showRows("#machines", machines.map((machine) => {
    const behind = [
      ...Object.entries(machine.lag).filter(([, lag]) => lag).map(([node, lag]) => `${node}: ${count(lag)}`),
      ...machine.absent.map((node) => `${node}: absent`),
    ];
    const made = row(`machine-${machine.group}`, MACHINE_CELLS, [
      machine.name, machine.machine, machine.leader ?? "none", machine.preferred ?? "",
      count(machine.term), count(machine.committed), behind.join(", "),
    ], actOnMachine);
    made.className = machine.healthy ? "" : "away";
    made.dataset.machine = machine.name;
    for (const button of made.querySelectorAll("button")) {
      button.hidden = !state.may_act || candidates(button.dataset.action, machine.name).length === 0;
    }
    return made;
  }));
  showOptions("#entries-machine", machines.map((machine) => machine.name));
}

function showOptions(selector, names) {
  const select = $(selector);
  if ([...select.options].map((option) => option.value).join() === names.join()) return;
  const chosen = select.value;
  select.replaceChildren(...names.map((name) => new Option(name, name, false, name === chosen)));
}

// -- actions

async function confirmed(question, choices = []) {
  text("#confirm-text", question);
  $("#confirm-choice").hidden = choices.length === 0;
  showOptions("#confirm-node", choices);
  const dialog = $("#confirm");
  dialog.returnValue = "no";
  dialog.showModal();
  await new Promise((done) => dialog.addEventListener("close", done, { once: true }));
  return dialog.returnValue === "yes";
}

async function actOnNode(action, { name, node, address }) {
  const asked = action === "transfer" ? `Make ${name} the leader?` : `Have ${name} take a snapshot now?`;
  if (await confirmed(asked)) await send(action, asked, { node, address });
}

async function actOnMachine(action, { machine }) {
  const asked = action === "transfer" ? `Have another node lead ${machine}?` : `Take a snapshot of ${machine} now?`;
  const choices = candidates(action, machine);
  if (!(await confirmed(asked, choices.map((node) => node.node)))) return;
  const { id, address } = choices[$("#confirm-node").selectedIndex];
  await send(action, asked, { node: id, address, machine });
}

async function send(action, asked, target) {
  text("#note", `${asked.replace("?", "")}: under way…`);
  try {
    const answer = await fetch(`console/${action}`, {
      method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(target),
    });
    const said = await answer.json();
    text("#note", answer.ok ? said.done : said.error);
  } catch (error) {
    text("#note", `No answer: ${error.message}. See below whether it has happened.`);
  }
}

// -- plots and entries

function showPlots(state) {
  const place = $("#plots");
  const first = Math.min(state.now, ...Object.values(state.series.commands).flat().map((point) => point[0]));
  const start = Math.max(state.now - MOST_SECONDS, Math.min(state.now - LEAST_SECONDS, first));
  const minutes = Math.round((state.now - start) / 60);
  text("#plots-title", `Rates and latencies, last ${minutes === 1 ? "minute" : `${minutes} minutes`}`);
  for (const [title, key, show] of PLOTS) {
    let figure = document.getElementById(`plot-${key}`);
    if (!figure) {
      figure = Object.assign(document.createElement("figure"), { id: `plot-${key}` });
      place.append(figure);
    }
    draw(figure, title, state.series[key] ?? {}, show, start, state.now);
  }
}

function showEntries(state, machine) {
  const list = $("#entries");
  const newest = `${machine} ${state.entries[0]?.index ?? 0}`;
  if (list.dataset.newest === newest) return;
  list.dataset.newest = newest;
  list.replaceChildren(
    ...state.entries.map((entry) => {
      const item = document.createElement("li");
      const at = Object.assign(document.createElement("span"), { className: "at" });
      const when = new Date(entry.time * 1000);
      at.textContent = `${entry.index} ${when.toLocaleTimeString()}`;
      const what = Object.assign(document.createElement("span"), { className: "what", textContent: entry.text });
      item.append(at, what);
      return item;
    }),
  );
}

// -- the loop

async function refresh() {
  try {
    const machine = $("#entries-machine").value;
    const answer = await fetch(`console/state?${new URLSearchParams({ machine })}`);
    const state = await answer.json();
    if (!answer.ok) throw new Error(state.error);
    const title = state.machines ? `${state.machines.length} machines` : (state.machine ?? "raftlog");
    nodes = state.nodes;
    text("#machine", title);
    text("#cluster", state.cluster ? `cluster ${state.cluster}, asked through ${state.self}` : state.self);
    document.title = `${state.healthy ? "" : "⚠ "}${title}`;
    showHealth(state);
    showMembers(state);
    showMachines(state);
    showPlots(state);
    showEntries(state, machine);
  } catch (error) {
    $("#health").className = "health bad";
    text("#health", `This node does not answer: ${error.message}`);
  }
}

$("#entries-machine").addEventListener("change", refresh);

while (true) {
  if (!document.hidden) await refresh();
  await new Promise((done) => setTimeout(done, 1000));
}
