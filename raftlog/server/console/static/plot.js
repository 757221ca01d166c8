// Draws a time-series plot as SVG, with labelled axes and a caption that lists each series and its latest value.

import { make } from "./dom.js";
import { ago, clock } from "./units.js";

const HEIGHT = 150;
const [LEFT, RIGHT, TOP, BOTTOM] = [62, 14, 8, 22];
const OLD_SECONDS = 35;
const GAP_SECONDS = 50;
const DOT = "m-1,0a1,1 0 1 0 2,0a1,1 0 1 0 -2,0";
// The symbol of each kind of mark, and its height. A deployment mostly comes with an election, so the heights differ.
const SYMBOLS = { election: ["▼", TOP + 2], deployment: ["◆", HEIGHT - BOTTOM + 4] };
const TICK_SECONDS = [15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800];

function element(name, attributes, label = "") {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.textContent = label;
  return made;
}

/** Return the smallest round number at or above `value` whose half is also round. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 10].map((step) => step * power).find((step) => step >= value * 0.999);
}

/** Trace one series. The line breaks at missing values, and an isolated value becomes a dot. */
function path(points, x, y) {
  const joins = (one, next) => one && next && one[1] !== null && next[1] !== null && next[0] - one[0] <= GAP_SECONDS;
  const parts = points.map((point, n) => {
    if (point[1] === null) return "";
    const place = `${x(point[0]).toFixed(1)},${y(point[1]).toFixed(1)}`;
    return joins(points[n - 1], point) ? `L${place}` : `M${place}${joins(point, points[n + 1]) ? "" : DOT}`;
  });
  return parts.join("");
}

function* axes(width, x, y, top, start, end, show) {
  for (const value of [0, top / 2, top]) {
    yield element("line", { x1: LEFT, x2: width - RIGHT, y1: y(value), y2: y(value) });
    yield element("text", { x: LEFT - 6, y: y(value) + 4, "text-anchor": "end" }, value ? show(value) : "0");
  }
  const step = TICK_SECONDS.find((seconds) => x(start + seconds) - x(start) >= 70) ?? TICK_SECONDS.at(-1);
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) {
    yield element("line", { x1: x(time), x2: x(time), y1: y(0), y2: y(0) + 4 });
    const anchor = x(time) > width - 28 ? "end" : "middle";
    yield element("text", { x: x(time), y: HEIGHT - 4, "text-anchor": anchor }, clock(time).slice(0, step < 60 ? 8 : 5));
  }
}

function legend(label, points, show, end) {
  const [time, value] = points.findLast((point) => point[1] !== null) ?? [];
  if (time === undefined) return make("i", { className: "old" }, `${label} –`);
  const isOld = end - time > OLD_SECONDS || points.at(-1)[1] === null;
  return make("i", { className: isOld ? "old" : "" }, `${label} ${show(value)}${isOld ? `, ${ago(end - time)}` : ""}`);
}

/**
 * Draw into `figure`. `series` maps names to lists of [seconds, value or null]; `show` writes a value with its unit;
 * the scale goes up to `least` at least. Each of `marks` is a vertical line.
 */
export function draw(figure, { title, show, least }, series, marks, start, end) {
  const lines = Object.entries(series).map(([label, points]) => [label, points.filter((point) => point[0] >= start)]);
  const values = lines.flatMap(([, points]) => points.map((point) => point[1]).filter((value) => value !== null));
  const top = roundUp(values.reduce((most, value) => Math.max(most, value), least));
  const width = Math.max(figure.clientWidth, 200);
  const x = (time) => LEFT + ((time - start) / (end - start)) * (width - LEFT - RIGHT);
  const y = (value) => HEIGHT - BOTTOM - (value / top) * (HEIGHT - TOP - BOTTOM);
  const svg = element("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": `${title}, up to ${show(top)}` });
  svg.append(...axes(width, x, y, top, start, end, show));
  for (const { kind, time, text } of marks) {
    const [mark, at] = [element("g", { class: `mark ${kind}` }), x(Math.min(time, end))];
    mark.append(element("title", {}, text), element("line", { x1: at, x2: at, y1: TOP, y2: y(0) }));
    const [symbol, height] = SYMBOLS[kind];
    mark.append(element("text", { x: at, y: height, "text-anchor": "middle" }, symbol));
    svg.append(mark);
  }
  if (values.length === 0) svg.append(element("text", { x: x((start + end) / 2), y: y(top * 0.7), "text-anchor": "middle" }, "no data"));
  const caption = make("figcaption", {}, make("strong", {}, title));
  lines.forEach(([label, points], number) => {
    const line = element("path", { d: path(points, x, y) });
    const entry = legend(label, points, show, end);
    for (const each of [line, entry]) each.style.setProperty("--colour", `var(--series-${number % 5})`);
    svg.append(line);
    caption.append(entry);
  });
  figure.replaceChildren(caption, svg);
}
