// A state machine's page: its view, now or at a past moment, and forms for its methods.

import { block } from "./blocks.js";
import { $, Refused, ask, confirmed, failure, make, note, showAll, text, withCode } from "./dom.js";
import { control, methodForm, typedIn } from "./forms.js";
import { moment } from "./units.js";

const [FEW_METHODS, MANY_METHODS] = [4, 20];
// Milliseconds between view refreshes. A view may use at most a tenth of the node's time.
const [LEAST_PAUSE, MOST_PAUSE] = [1000, 20_000];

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

let actionFields = {};
const page = {
  get machine() {
    return place().machine;
  },
  href: (parameters) => href({ ...place(), parameters }),
  open: (parameters) => go({ parameters }),
  async call(method, given, typed) {
    const { machine, at } = place();
    const { blocks } = await ask("call", { machine }, { at, method, given, typed });
    if (refreshes) showMachine();
    return blocks;
  },
  async act(label, action) {
    const { machine } = place();
    const fields = (actionFields[action.method] ?? []).filter((field) => Object.hasOwn(action.ask, field.name));
    const controls = fields.map((field) => control(field, action.ask[field.name]));
    const elements = controls.map((each) => each.element);
    const yes = { yes: label, destructive: action.is_destructive };
    let errors = [];
    while ((await confirmed(action.question, yes, ...elements, ...errors)) && place().machine === machine) {
      const blocks = await page.call(action.method, action.given, typedIn(controls)).catch((error) => [{ kind: "error", text: failure(error) }]);
      const error = blocks.find((each) => each.kind === "error");
      if (!error) {
        note(`${label}: done.`);
        if (!refreshes) go({ parameters: {} }); // or the page would offer the same again
        return;
      }
      if (Object.hasOwn(action.errors, error.name)) error.text = `The command was rejected, and nothing was changed. ${action.errors[error.name]}`;
      note(error.text, true);
      if (controls.length === 0) return refreshes || showMachine(true);
      errors = [block(error)]; // what was typed is not lost
    }
  },
};

let asked = 0;
let dueAt = 0;
let refreshes = false;
let shown = {};

/** Fetch and show the view. `wanted` is true if the user, not the refresh timer, asked for it. */
export async function showMachine(wanted = false) {
  const { machine, at, parameters } = place();
  const number = ++asked;
  const began = Date.now();
  dueAt = Infinity;
  if (wanted) begin(machine, at);
  const view = await ask("view", { machine }, { at, parameters }).catch((error) => ({ error }));
  if (number !== asked) return;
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
  if (machine !== shown.machine) $("#all-methods").open = forms.length <= MANY_METHODS;
  shown = { machine, at };
  text("#class", `${view.class}, version ${view.version}`);
  showAll($("#description"), [view.description], (sentence) => make("span", {}, ...withCode(sentence)), true);
  text("#methods-title", `Methods: ${forms.length}`);
  if (wanted || !$("#confirm").open) showAll($("#view"), view.blocks.map((each) => ({ ...each, at })), (each) => block(each, page), wanted);
  const refusal = at ? "The past cannot be changed." : view.may_write ? null : "This command needs the role write.";
  const methods = forms.map((form) => ({ ...form, refusal: form.is_query ? null : refusal, open: forms.length <= FEW_METHODS && !form.is_query }));
  showAll($("#methods"), methods, (method) => methodForm(method, page), wanted);
  $("#methods-section").hidden = methods.length === 0;
}

/** Clear the content of the previous state machine or moment while the response is pending. */
function begin(machine, at) {
  if (machine !== shown.machine || at !== shown.at) {
    shown = {};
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
$("#past button").onclick = () => go({ at: "" });
