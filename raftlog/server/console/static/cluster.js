// The cluster page: members and state machines, with administrators' actions.

import { $, ask, confirmed, failure, make, note, noteProgress, showAll, withCode } from "./dom.js";
import { bytes, count, inZone } from "./units.js";

// A label that ends in # marks a numeric column.
const MEMBER_CELLS = ["", "Behind#", "Applied#", "Snapshot#", "Log#", "Free on disk#", "Release", "Address"];
const MACHINE_CELLS = ["Class", "Leader", "Preferred", "Term#", "Committed#", "Behind", "Nodes"];
const ACTIONS = { transfer: "Make leader", snapshot: "Take snapshot" };
const WHAT_IT_DOES = {
  transfer: "Calls wait for a moment, and none is lost.",
  snapshot: "The state is written to disk while the node serves.",
};
let nodes = [];

// Whether each action applies to a node, given the node's role in a group.
const may = (action, role) => (action === "transfer" ? ["follower"] : ["leader", "follower", "learner"]).includes(role);
const sum = (groups, key) => groups.reduce((total, group) => total + group[key], 0);
const candidates = (action, machine) =>
  nodes.filter((node) => node.groups?.some((group) => group.name === machine && may(action, group.role)));

// Rows are updated in place: their numbers change every second, even while a button is pressed.
function row(id, labels, values, act) {
  const made = document.getElementById(id) ?? newRow(id, labels, act);
  [made.firstChild.firstChild, ...[...made.children].slice(1, -1)].forEach((cell, number) => {
    if (cell.textContent !== values[number]) cell.textContent = values[number];
  });
  return made;
}

function newRow(id, labels, act) {
  const made = make("tr", { id }, make("th", { scope: "row" }, make("a")));
  for (const label of labels) {
    const cell = make("td", { className: label.endsWith("#") ? "number" : ["", "Leader"].includes(label) ? "role" : "" });
    if (label) cell.dataset.label = label.replace("#", "");
    made.append(cell);
  }
  const buttons = Object.entries(ACTIONS).map(([action, label]) => {
    const button = make("button", { type: "button", onclick: () => act(action, made.dataset) }, label);
    button.dataset.action = action;
    return button;
  });
  made.append(make("td", { className: "actions" }, ...buttons));
  return made;
}

function showRows(selector, rows) {
  const body = $(`${selector} tbody`);
  if (rows.length !== body.children.length || rows.some((made, n) => body.children[n] !== made)) {
    body.replaceChildren(...rows);
  }
}

/** Return the URL of another node's console, or null if it has none. */
export const consoleOf = (node) => (/^https?:\/\//.test(node.http ?? "") ? `${node.http}/${location.hash}` : null);

function showMembers(state) {
  showRows("#members", state.nodes.map((node) => {
    const groups = node.groups;
    const leads = groups?.filter((group) => group.role === "leader").length;
    const [role, ...indexes] = groups
      ? [node.voter || leads ? `leads ${leads} of ${groups.length}` : node.role, sum(groups, "lag"), sum(groups, "applied"), sum(groups, "snapshot")]
      : [node.role, node.lag, node.applied, node.snapshot];
    const made = row(`node-${node.id ?? node.address}`, MEMBER_CELLS, [
      node.node ?? node.address, role, ...indexes.map(count),
      bytes(node.log_bytes), bytes(node.free_bytes), node.version ?? "", node.address,
    ], actOnNode);
    made.className = leads || node.role === "leader" ? "leader" : node.role === "unreachable" ? "away" : "";
    Object.assign(made.dataset, { name: node.node ?? "", node: node.id ?? "", address: node.address });
    const link = made.querySelector("a");
    if (consoleOf(node) && node.node !== state.self) link.href = consoleOf(node);
    else link.removeAttribute("href");
    const [transfer, snapshot] = made.querySelectorAll("button");
    transfer.hidden = !state.may_act || !state.healthy || Boolean(groups) || !may("transfer", node.role);
    snapshot.hidden = !state.may_act || !may("snapshot", node.role);
    return made;
  }));
}

function showMachines(state) {
  const machines = state.machines ?? [];
  $("#machines-section").hidden = machines.length === 0;
  showRows("#machines", machines.map((machine) => {
    const behind = [
      ...Object.entries(machine.lag).filter(([, lag]) => lag).map(([node, lag]) => `${node}: ${count(lag)}`),
      ...machine.absent.map((node) => `${node}: absent`),
    ];
    const made = row(`machine-${machine.group}`, MACHINE_CELLS, [
      machine.name, machine.retired ? "(split)" : machine.machine, machine.leader ?? "none", machine.preferred ?? "",
      count(machine.term), count(machine.committed), behind.join(", "),
      [machine.nodes, machine.moving_to].filter(Boolean).map((names) => names.join(", ")).join(" → ") || "all",
    ], actOnMachine);
    made.className = machine.healthy ? "" : "away";
    made.dataset.machine = machine.name;
    made.querySelector("a").href = `#/${state.names.includes(machine.name) ? machine.name : state.machine_of[machine.name]}`;
    for (const button of made.querySelectorAll("button")) {
      const { action } = button.dataset;
      button.hidden = !state.may_act || (action === "transfer" && !machine.healthy) || !candidates(action, machine.name).length;
    }
    return made;
  }));
}

async function actOnNode(action, { name, node, address }) {
  const asked = action === "transfer" ? `Make ${name} the leader?` : `Take a snapshot on ${name} now?`;
  if (await confirmed(`${asked} ${WHAT_IT_DOES[action]}`, { yes: ACTIONS[action] })) await send(action, { node, address });
}

async function actOnMachine(action, { machine }) {
  const asked = action === "transfer" ? `Transfer the leadership of ${machine}?` : `Take a snapshot of ${machine} now?`;
  const choices = candidates(action, machine);
  const select = make("select", {}, ...choices.map((node) => new Option(node.node)));
  if (!(await confirmed(`${asked} ${WHAT_IT_DOES[action]}`, { yes: ACTIONS[action] }, make("label", {}, "Node ", select)))) return;
  const { id, address } = choices[select.selectedIndex];
  await send(action, { node: id, address, machine });
}

async function send(action, target) {
  noteProgress(ACTIONS[action]);
  try {
    note((await ask(action, {}, target)).done);
  } catch (error) {
    note(failure(error), true);
  }
}

export function showCluster(state) {
  const name = (node) => node.node ?? node.address;
  nodes = state.nodes.sort((one, other) => name(one).localeCompare(name(other), "en", { numeric: true }));
  showMembers(state);
  showMachines(state);
  showAll($("#may-stop"), state.may_stop ? [state.may_stop] : [], (sentence) => make("li", {}, ...withCode(sentence)));
  showAll($("#moves"), state.moves ?? [], (sentence) => make("li", {}, ...withCode(sentence)));
  showAll($("#code-in-force"), state.code, (sentence) => make("li", {}, inZone(sentence)));
  showAll($("#figures"), state.figures, (sentence) => make("li", {}, inZone(sentence)));
}
