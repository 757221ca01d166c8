// Builds a form for each method of a state machine.

import { block } from "./blocks.js";
import { confirmed, make, withCode } from "./dom.js";

const isText = (field) => ["text", "bytes"].includes(field.kind);

/**
 * The control of a parameter: its `element`, and `read()`, which returns the typed text or null.
 * `initial` is the text that the field of an action begins with.
 */
export function control(field, initial) {
  const plain = { name: field.name, spellcheck: false, autocapitalize: "off", autocomplete: "off" };
  const mayBeEmpty = field.has_default || field.may_be_null;
  let input;
  if (field.choices.length) {
    input = make("select", { name: field.name }, mayBeEmpty && new Option(""), ...field.choices.map((each) => new Option(each)));
  } else if (field.kind === "json" || field.kind === "bytes" || /[\r\n]/.test(initial ?? "")) {
    input = make("textarea", { ...plain, rows: Math.min(Math.max(initial?.split("\n").length ?? 0, 2), 12), placeholder: field.example });
  } else {
    input = make("input", { ...plain, required: ["number", "duration"].includes(field.kind) && !mayBeEmpty });
  }
  if (initial !== undefined) input.value = initial;
  else if (field.example && !mayBeEmpty) input.value = field.example;
  const label = make("label", {}, make("span", {}, field.name, " ", make("small", {}, field.hint)), input);
  // Empty text is a value, so null has a checkbox of its own.
  const offersNull = isText(field) && field.may_be_null && !field.has_default && initial === undefined;
  const isNull = make("input", { type: "checkbox", name: `${field.name} is null`, onchange: () => (input.disabled = isNull.checked) });
  // A browser turns every line ending into \n. Undo that, as far as the initial text tells how.
  const normalized = input.value;
  const hasCrLf = initial?.includes("\r\n") && !/\r(?!\n)|(?<!\r)\n/.test(initial);
  function read() {
    if (isNull.checked) return null;
    if (initial !== undefined && input.value === normalized) return initial;
    return hasCrLf ? input.value.replaceAll("\n", "\r\n") : input.value;
  }
  const element = make("div", {}, label, offersNull && make("label", { className: "null" }, isNull, `${field.name} is null`));
  return { name: field.name, element, read };
}

/** Return the values typed into the controls, by parameter name. */
export const typedIn = (controls) => Object.fromEntries(controls.map(({ name, read }) => [name, read()]));

function written(method, typed) {
  const given = method.fields.filter((field) => typed[field.name] || !field.has_default).map((field) => {
    const value = typed[field.name];
    return `${field.name}=${isText(field) ? JSON.stringify(value) : !value && field.may_be_null ? "null" : value}`;
  });
  return `${method.name}(${given.join(", ")})`;
}

/** `page` has `machine` and `call(method, given, typed)`, which gives `{ blocks }`. */
export function methodForm(method, page) {
  const controls = method.fields.map((field) => control(field));
  const button = make("button", { className: `primary${method.is_destructive ? " destructive" : ""}`, disabled: Boolean(method.refusal) }, method.is_query ? "Query" : "Run");
  const answer = make("output");
  const form = make("form", {}, ...controls.map((each) => each.element), make("p", { className: "line" }, button, make("small", {}, method.refusal ?? "")), answer);
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    const typed = typedIn(controls);
    const question = `Run this command on ${page.machine}? It goes into the log of all nodes, and cannot be undone.`;
    const yes = { yes: "Run", destructive: method.is_destructive };
    if (!method.is_query && !(await confirmed(question, yes, make("pre", {}, written(method, typed))))) return;
    form.ariaBusy = "true";
    answer.replaceChildren(make("p", { className: "faint" }, "In progress…"));
    const { blocks } = await page.call(method.name, "{}", typed);
    form.ariaBusy = null;
    answer.replaceChildren(...blocks.map((each) => block(each, page)));
  };
  const kind = method.is_query ? "query" : "command";
  const [first, ...further] = method.description.split("\n\n").map((paragraph) => withCode(paragraph.replaceAll("\n", " ")));
  const summary = make(
    "summary", {},
    make("span", { className: `tag ${kind}${method.is_destructive ? " destructive" : ""}` }, kind),
    make("code", {}, `${method.name}(${method.fields.map((field) => field.name).join(", ")})`),
    make("span", { className: "faint" }, ...first),
  );
  const about = further.map((parts) => make("p", { className: "about" }, ...parts));
  const details = make("details", { id: `method-${method.name}`, open: method.open }, summary, ...about, form);
  keepDraft(details, `${location.pathname} ${page.machine} ${method.name}`);
  return details;
}

/** Keep a form open and filled in when the tab is reloaded, or when new code rebuilds the form. */
function keepDraft(details, key) {
  const inputs = [...details.querySelectorAll("[name]")];
  const property = (input) => (input.type === "checkbox" ? "checked" : "value");
  const draft = JSON.parse(sessionStorage.getItem(key)) ?? { open: details.open, values: {} };
  details.open = draft.open;
  for (const input of inputs.filter(({ name }) => Object.hasOwn(draft.values, name))) {
    input[property(input)] = draft.values[input.name];
    input.onchange?.();
  }
  details.ontoggle = details.oninput = ({ type, target }) => {
    draft.open = details.open;
    if (type === "input") draft.values[target.name] = target[property(target)];
    sessionStorage.setItem(key, JSON.stringify(draft));
  };
}
