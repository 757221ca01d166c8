// Helpers for DOM updates, dialogs and requests. All text is set as text, never as HTML.

export const $ = (selector) => document.querySelector(selector);

/** Create an element. Children are elements or strings; false and null are skipped. */
export function make(name, properties = {}, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children.filter((child) => child !== false && child != null));
  return made;
}

/** Split a sentence into parts, rendering text between backticks as code. */
export const withCode = (sentence) => sentence.split("`").map((part, n) => (n % 2 ? make("code", {}, part) : part));

export function text(selector, value) {
  const target = $(selector);
  if (target.textContent !== value) target.textContent = value;
}

const shown = new WeakMap();
const FOCUSABLE = "a, button, input, select, textarea, summary, [tabindex]";

/**
 * Give `parent` one child per item, rebuilding only the children whose items changed. This preserves typed text,
 * and moves keyboard focus to the same place in a rebuilt child. Selected text holds changes back, and `parent` then
 * has the class `held`. `force` rebuilds even where text is selected.
 */
export function showAll(parent, items, makeChild, force = false) {
  const selection = getSelection();
  const isCurrent = () => parent.children.length === items.length && items.every((item, at) => shown.get(parent.children[at]) === JSON.stringify(item));
  const isHeld = !force && !selection.isCollapsed && parent.contains(selection.anchorNode) && !isCurrent();
  if (parent.classList.toggle("held", isHeld)) return;
  items.forEach((item, number) => {
    const old = parent.children[number];
    const content = JSON.stringify(item);
    if (old && shown.get(old) === content) return;
    const child = makeChild(item);
    shown.set(child, content);
    if (!old) return parent.append(child);
    const places = (within) => [within, ...within.querySelectorAll(FOCUSABLE)];
    const focused = places(old).indexOf(document.activeElement);
    const scrolled = old.querySelector(".scroll")?.scrollLeft;
    old.replaceWith(child);
    if (scrolled) child.querySelector(".scroll")?.scrollTo(scrolled, 0);
    places(child)[focused]?.focus({ preventScroll: true });
  });
  while (parent.children.length > items.length) parent.lastElementChild.remove();
}

export function showOptions(selector, names) {
  const select = $(selector);
  if ([...select.options].map((option) => option.value).join() === names.join()) return;
  const chosen = select.value;
  select.replaceChildren(...names.map((name) => new Option(name, name, false, name === chosen)));
}

let noteEnds;

/** Show an action's outcome. Errors stay until they are dismissed. */
export function note(sentence, bad = false) {
  clearTimeout(noteEnds);
  text("#note", sentence);
  $("#notice").className = bad ? "bad" : "";
  $("#notice").hidden = false;
  if (!bad) noteEnds = setTimeout(() => ($("#notice").hidden = true), 8000);
}

/** Say that an action runs, until `note` shows its outcome. */
export function noteProgress(label) {
  note(`${label}: in progress…`);
  clearTimeout(noteEnds);
}

/** Show a confirmation dialog with extra elements, and return whether the button `yes` was pressed. */
export async function confirmed(question, { yes, destructive = false }, ...details) {
  const dialog = $("#confirm");
  text("#confirm-text", question);
  text("#confirm .primary", yes);
  $("#confirm .primary").classList.toggle("destructive", destructive);
  $("#confirm-details").replaceChildren(...details);
  dialog.returnValue = "no";
  dialog.showModal();
  await new Promise((done) => dialog.addEventListener("close", done, { once: true }));
  return dialog.returnValue === "yes";
}

/** An error response from the node. */
export class Refused extends Error {
  constructor(message, status) {
    super(message);
    this.isDenied = status === 401 || status === 403;
  }
}

/** Send a request to the node: POST if there is a body, otherwise GET. */
export async function ask(path, parameters, body, seconds = 320) {
  const post = body && { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  // Resolve against the origin, because `fetch` rejects a page URL that contains credentials.
  const url = new URL(`console/${path}?${new URLSearchParams(parameters)}`, location.origin + location.pathname);
  const answer = await fetch(url, { ...post, signal: AbortSignal.timeout(seconds * 1000) });
  const said = await answer.json();
  if (!answer.ok) throw new Refused(sentence(said.message), answer.status);
  return said;
}

/** Return the message to show for an error that an action threw. */
export const failure = (error) =>
  error instanceof Refused ? error.message : "The node did not respond, so the action may or may not have taken effect. Check before you repeat it.";

/** Add a full stop, and capitalize the first word unless it looks like a name such as n1. */
const sentence = (said) => said.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase()).replace(/(?<![.!?])$/, ".");
