// A form for each method of a machine.

import { block } from "./blocks.js";
import { confirmed, failure, make, withCode } from "./dom.js";

/** The label, control and hint of a parameter. `initial` is what it begins with. */
export function control(field, initial) {
  const plain = { name: field.name, spellcheck: false, autocapitalize: "off", autocomplete: "off" };
  const mayBeEmpty = field.has_default || field.may_be_null;
  let input;
  if (field.choices.length) {
    input = make("select", { name: field.name }, mayBeEmpty && new Option(""), ...field.choices.map((each) => new Option(each)));
  } else if (field.kind === "json" || field.kind === "bytes" || initial?.includes("\n")) {
    input = make("textarea", { ...plain, rows: 2, placeholder: field.example });
  } else {
    input = make("input", { ...plain, required: field.kind === "number" && !mayBeEmpty });
  }
  if (initial !== undefined) input.value = initial;
  else if (field.example && !mayBeEmpty) input.value = field.example;
  return make("label", {}, make("span", {}, field.name, " ", make("small", {}, field.hint)), input);
}

/** What was typed into these labels, by name. */
export const typedIn = (labels) => Object.fromEntries(labels.map(({ control: input }) => [input.name, input.value]));

function written(method, typed) {
  const given = method.fields.filter((field) => typed[field.name] || !field.has_default).map((field) => {
    const value = typed[field.name];
    const isText = ["text", "bytes"].includes(field.kind);
    return `${field.name}=${!value && field.may_be_null ? "null" : isText ? JSON.stringify(value) : value}`;
  });
  return `${method.name}(${given.join(", ")})`;
}

/** `page` has `machine` and `call(method, given, typed)`, which gives blocks. */
export function methodForm(method, page) {
  const labels = method.fields.map((field) => control(field));
  const button = make("button", { className: "primary", disabled: Boolean(method.refusal) }, method.is_query ? "Ask" : "Run");
  const answer = make("output");
  const form = make("form", {}, ...labels, make("p", { className: "line" }, button, make("small", {}, method.refusal ?? "")), answer);
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    const typed = typedIn(labels);
    const question = `Run this command on ${page.machine}? It goes into the log of all nodes, and cannot be taken back.`;
    if (!method.is_query && !(await confirmed(question, "Run", make("pre", {}, written(method, typed))))) return;
    form.ariaBusy = "true";
    const blocks = await page.call(method.name, "{}", typed).catch((error) => [{ kind: "error", text: failure(error) }]);
    form.ariaBusy = null;
    answer.replaceChildren(...blocks.map((each) => block(each, page)));
  };
  const kind = method.is_query ? "query" : "command";
  const [first, ...further] = method.description.split("\n\n").map((paragraph) => withCode(paragraph.replaceAll("\n", " ")));
  const summary = make(
    "summary", {},
    make("span", { className: `tag ${kind}` }, kind),
    make("code", {}, `${method.name}(${method.fields.map((field) => field.name).join(", ")})`),
    make("span", { className: "faint" }, ...first),
  );
  const about = further.map((parts) => make("p", { className: "about" }, ...parts));
  return make("details", { id: `method-${method.name}`, open: method.open }, summary, ...about, form);
}
