// A state machine's page: its view, now or at a past moment, and forms for its methods.

import { block } from "./blocks.js";
import { $, Refused, ask, confirmed, failure, make, note, noteProgress, showAll, text, withCode } from "./dom.js";
import { control, methodForm, typedIn } from "./forms.js";
import { clock, inZone, moment, zone } from "./units.js";

const [FEW_METHODS, MANY_METHODS] = [4, 20];
// Milliseconds between view refreshes. A view may use at most a tenth of the node's time.
const [LEAST_PAUSE, MOST_PAUSE] = [1000, 20_000];
// Milliseconds for which a response may be pending before the page says that it is out of date.
export const MAX_DELAY = 3000;

/** Parse the location `#/MACHINE/MOMENT?PARAMETERS`. Without MACHINE it is the cluster page; without MOMENT, now. */
export function place() {
  const [, machine = "", at = "", query = ""] = location.hash.match(/^#\/([\w.-]*)(?:\/([\w:.+-]*))?(?:\?(.*))?$/) ?? [];
  return { machine, at, parameters: Object.fromEntries(new URLSearchParams(query)) };
}

function href({ machine, at, parameters }) {
  const query = String(new URLSearchParams(parameters));
  return `#/${machine}${at && `/${at}`}${query && `?${query}`}`;
}

function go(changes) {
  const target = href({ ...place(), ...changes });
  if (target === location.hash) showMachine(true);
  else location.hash = target;
}

/** Show the same page and moment of another shard. */
export const showShard = (machine) => go({ machine });

let actionFields = {};
let isActing = false;
const page = {
  get machine() {
    return place().machine;
  },
  href: (parameters) => href({ ...place(), parameters }),
  open(parameters) {
    $("#outcome").hidden = true;
    go({ parameters });
  },
  async call(method, given, typed) {
    const { machine, at } = place();
    const response = await ask("call", { machine }, { at, zone: zone(), method, given, typed }).catch((error) => ({
      blocks: [{ kind: "error", text: failure(error) }],
    }));
    if (refreshes) showMachine();
    return response;
  },
  async act(label, action) {
    if (isActing) return;
    const { machine } = place();
    const fields = (actionFields[action.method] ?? []).filter((field) => Object.hasOwn(action.ask, field.name));
    const controls = fields.map((field) => control(field, action.ask[field.name]));
    const elements = controls.map((each) => each.element);
    const yes = { yes: label, destructive: action.is_destructive };
    let errors = [];
    while ((await confirmed(action.question, yes, ...elements, ...errors)) && place().machine === machine) {
      $("#outcome").hidden = true;
      noteProgress(label);
      isActing = true;
      const { blocks, is_reported } = await page.call(action.method, action.given, typedIn(controls));
      isActing = false;
      const error = blocks.find((each) => each.kind === "error");
      if (!error) {
        showOutcome(label, blocks, is_reported);
        if (!refreshes) go({ parameters: {} }); // or the page would offer the same again
        return;
      }
      if (Object.hasOwn(action.errors, error.name)) error.text = `The command was rejected, and nothing was changed. ${action.errors[error.name]}`;
      note(inZone(error.text), true);
      if (controls.length === 0) return refreshes || showMachine(true);
      errors = [block(error)]; // what was typed is not lost
    }
  },
};

/** Show what an action has done: sentences and a plain result in the note, and the rest above the view. */
function showOutcome(label, blocks, isReported) {
  const isPlain = (each) => !isReported && each.kind === "text";
  const sentences = blocks.flatMap((each) => {
    if (isPlain(each)) return each.text === "null" ? [] : `${each.title} ${each.text}.`;
    return each.kind === "line" ? each.cells.map((cell) => cell.text) : [];
  });
  note([`${label}: done.`, ...sentences].join(" "));
  text("#outcome-title", `${label}: the result at ${clock(Date.now() / 1000)}`);
  $("#outcome-blocks").replaceChildren(...blocks.map((each) => block(each, page)));
  $("#outcome").hidden = blocks.every(isPlain);
}

let asked = 0;
let pendingSince = Infinity;
let readAt = null;
let hasError = false;
let dueAt = 0;
let refreshes = false;
let shown = {};

/** Fetch and show the view. `wanted` is true if the user, not the refresh timer, asked for it. */
export async function showMachine(wanted = false) {
  const { machine, at, parameters } = place();
  const number = ++asked;
  const began = Date.now();
  dueAt = Infinity;
  pendingSince = Math.min(pendingSince, began);
  if (wanted) begin(machine, at);
  const view = await ask("view", { machine }, { at, zone: zone(), parameters }).catch((error) => ({ error }));
  if (number !== asked) return;
  pendingSince = Infinity;
  hasError = Boolean(view.error);
  $("#view").ariaBusy = null;
  refreshes = view.refreshes ?? !at;
  const hasFailed = view.error || view.blocks.some((each) => each.kind === "error");
  const pause = hasFailed ? 2 * LEAST_PAUSE : Math.min(Math.max(LEAST_PAUSE, 10 * (Date.now() - began)), MOST_PAUSE);
  dueAt = refreshes ? Date.now() + pause : Infinity;
  $("#view-error").hidden = !view.error;
  $("#view").classList.toggle("stale", Boolean(view.error));
  if (view.error) return text("#view-error", `This page cannot be shown. ${view.error instanceof Refused ? view.error.message : "The node does not respond."}`);
  const { forms } = view;
  actionFields = view.action_fields;
  const isNew = machine !== shown.machine;
  shown = { machine, at };
  text("#class", `${view.class}, version ${view.version}`);
  showAll($("#description"), [view.description], (sentence) => make("span", {}, ...withCode(sentence)), true);
  text("#methods-title", `Methods: ${forms.length}`);
  if (wanted || !$("#confirm").open) {
    showAll($("#view"), view.blocks.map((each) => ({ ...each, at })), (each) => block(each, page), wanted);
    if (!$("#view").classList.contains("held")) readAt = began;
  }
  const refusal = at ? "The past cannot be changed." : view.may_write ? null : "This command needs the role write.";
  const methods = forms.map((form) => ({ ...form, refusal: form.is_query ? null : refusal, open: forms.length <= FEW_METHODS && !form.is_query }));
  showAll($("#methods"), methods, (method) => methodForm(method, page), wanted);
  if (isNew) $("#all-methods").open = forms.length <= MANY_METHODS || Boolean($("#methods details[open]"));
  $("#methods-section").hidden = methods.length === 0;
}

/** Clear the content of the previous state machine or moment while the response is pending. */
function begin(machine, at) {
  if (machine !== shown.machine || at !== shown.at) {
    shown = {};
    readAt = null;
    $("#outcome").hidden = true;
    $("#view").replaceChildren(make("p", { className: "faint" }, at ? "Reading the archive…" : "Loading…"));
    $("#methods").replaceChildren();
    $("#methods-section").hidden = true;
    text("#class", "");
    text("#description", "");
  }
  const time = new Date(at);
  const isTime = at.includes("T") && !Number.isNaN(time.valueOf());
  text("#name", machine);
  text("#past-text", `This is the past, as of ${isTime ? moment(time) : at}.`);
  $("#past").hidden = !at;
  $("#moment input").value = isTime ? moment(time).replace(" ", "T") : "";
  $("#view").ariaBusy = "true";
}

/** Say when the view was read, unless it is current. Return whether it is late for a refresh. */
export function showViewAge() {
  const { machine, at } = place();
  const isShown = Boolean(machine) && !at && readAt !== null;
  const isLate = isShown && (hasError || Date.now() - Math.min(pendingSince, dueAt) > MAX_DELAY);
  const isSeldom = !refreshes || Date.now() - readAt > 2 * MAX_DELAY;
  $("#view-age").hidden = !isShown || !(isLate || isSeldom);
  if (isShown) text("#view-age", `This view shows the state at ${clock(readAt / 1000)}${refreshes ? "" : ", and does not refresh"}.`);
  return isLate;
}

export function refreshMachine(state) {
  $("#moment").hidden = !state.may_act || state.archives.length === 0;
  if (Date.now() >= dueAt) showMachine();
}

$("#moment").onsubmit = (event) => {
  event.preventDefault();
  go({ at: new Date($("#moment input").value).toISOString() });
};
$("#moment input").onfocus = ({ target }) => {
  target.value ||= moment(new Date(Date.now() - 60_000)).replace(" ", "T");
};
$("#outcome button").onclick = () => ($("#outcome").hidden = true);
$("#past button").onclick = () => go({ at: "" });
