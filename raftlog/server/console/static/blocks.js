// Renders the blocks that a state machine's view returns: tables, lines, texts and fields.

import { $, make } from "./dom.js";
import { inZone, moment } from "./units.js";

/** `page` has `href(parameters)`, `open(parameters)` and `act(label, action)`. */
function cell({ text, style = "", link, action, full }, page) {
  if (action) return make("button", { type: "button", className: action.is_destructive ? "destructive" : "", onclick: () => page.act(text, action) }, text);
  if (full && !link) return make("span", {}, text, " ", make("button", { type: "button", onclick: () => openCell(full) }, "Open"));
  const shown = style === "time" ? moment(new Date(text)) : text;
  return link ? make("a", { className: style, href: page.href(link) }, shown) : make("span", { className: style }, shown);
}

function openCell(full) {
  $("#cell pre").textContent = full;
  $("#cell").showModal();
}

function table({ title, columns, rows, empty }, page) {
  const isNumber = columns.map(
    (_, at) => rows.some((row) => row[at]?.style === "number") && rows.every((row) => ["number", "faint"].includes(row[at]?.style)),
  );
  const kind = (at) => (isNumber[at] ? "number" : "");
  const head = columns.map((name, at) => make("th", { scope: "col", className: kind(at) }, name));
  const body = rows.map((row) => make("tr", {}, ...row.map((each, at) => make("td", { className: kind(at) }, cell(each, page)))));
  const grid = make("table", { className: "data" }, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...body));
  const region = make("div", { className: "scroll", tabIndex: 0, role: "region", ariaLabel: title }, grid);
  return make("div", {}, make("h3", {}, title), rows.length ? region : make("p", { className: "faint" }, empty));
}

function field({ name, label, value, button, lines, keep, type }, page) {
  const plain = { value, name, spellcheck: false, autocapitalize: "off", autocomplete: "off" };
  const input = lines > 1 ? make("textarea", { ...plain, rows: lines }) : make("input", plain);
  if (type === "time") {
    const time = new Date(value);
    Object.assign(input, { type: "datetime-local", step: 1 }).value = Number.isNaN(time.valueOf()) ? "" : moment(time).replace(" ", "T");
  }
  const form = make("form", { className: "field" }, make("label", {}, label, input), make("button", { className: "primary" }, button));
  input.onkeydown = (event) => {
    if (lines > 1 && event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    page.open(input.value ? { ...keep, [name]: type === "time" ? new Date(input.value).toISOString() : input.value } : keep);
  };
  return form;
}

const KINDS = {
  table,
  field,
  line: ({ cells }, page) => make("p", { className: "line" }, ...cells.map((each) => cell(each, page))),
  text: ({ title, text }) => make("div", {}, make("h3", {}, title), make("pre", {}, text || make("i", { className: "faint" }, "empty"))),
  error: ({ text }) => make("p", { className: "error", role: "alert" }, inZone(text)),
};

export const block = (content, page) => KINDS[content.kind](content, page);
