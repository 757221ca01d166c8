// The elections and deployments that the plots mark, and their list below the plots.

import { $, make, showAll } from "./dom.js";
import { clock } from "./units.js";

const KEPT_SECONDS = 6 * 3600;
const [MAX_LISTED, MAX_NAMED] = [6, 3];
const SAME_MOMENT_SECONDS = 2;

let cluster = null;
let known = [];

const sameSeries = (one, other) => one.kind === other.kind && one.machine === other.machine;

/** Merge in the marks that the node sent, keeping older ones that the node lost in a restart. */
export function rememberMarks(state) {
  if (state.cluster && state.cluster !== cluster) [cluster, known] = [state.cluster, []];
  for (const mark of state.marks) {
    const earlier = known.filter((each) => sameSeries(each, mark));
    if (earlier.some((each) => each.number === mark.number)) continue;
    known.push({ ...mark, is_baseline: mark.is_baseline && !earlier.some((each) => each.number < mark.number) });
  }
  known = known.filter((mark) => mark.time > state.now - KEPT_SECONDS || state.marks.some((each) => sameSeries(each, mark) && each.number === mark.number));
}

function describe({ kind, marks }, namesMachines) {
  const named = marks.slice(0, MAX_NAMED).map(({ machine, number, subject }) => {
    const place = namesMachines ? ` in ${machine}` : "";
    return kind === "election" ? `${subject} leads term ${number}${place}` : `${subject}${place}`;
  });
  return `${kind}: ${named.join(", ")}${marks.length > MAX_NAMED ? ` and ${marks.length - MAX_NAMED} more` : ""}`;
}

/** List the marks from `start` on, and return them as {kind, time, text}. Those of one kind and moment become one. */
export function showMarks(state, start) {
  const moments = [];
  for (const mark of known.filter((each) => !each.is_baseline && each.time >= start).sort((one, other) => one.time - other.time)) {
    const last = moments.findLast((each) => each.kind === mark.kind);
    if (last && mark.time - last.time < SAME_MOMENT_SECONDS) last.marks.push(mark);
    else moments.push({ kind: mark.kind, time: mark.time, marks: [mark] });
  }
  const namesMachines = Object.keys(state.machine_of).length > 1;
  const shown = moments.map((each) => ({ kind: each.kind, time: each.time, text: `${clock(each.time)} ${describe(each, namesMachines)}` }));
  showAll($("#marks"), shown.slice(-MAX_LISTED), ({ kind, text }) => make("li", { className: kind }, text));
  return shown;
}
