// The plots of the cluster's load over the selected time span.

import { $, make } from "./dom.js";
import { rememberMarks, showMarks } from "./marks.js";
import { draw } from "./plot.js";
import { count, duration, perSecond } from "./units.js";

const PLOTS = {
  commands: { title: "Commands", show: perSecond, least: 2 },
  commit: { title: "Time to commit", show: duration, least: 0.002 },
  sync: { title: "Time to sync", show: duration, least: 0.002 },
  behind: { title: "Entries behind the leader", show: count, least: 2 },
};
const LEAST_SECONDS = 60;

let known = { span: 0, at: 0, series: {} };
const span = () => Number($("#span").value);

/** Return how many seconds of history to request: none while the data of a long span is still fresh. */
export function secondsWanted() {
  return span() > 600 && span() === known.span && Date.now() - known.at < 15_000 ? 0 : span();
}

/** Merge in the series that the node sent, keeping older points that the node lost in a restart. */
function remember(series, seconds, now) {
  const before = known.span === seconds ? known.series : {};
  for (const [key, lines] of Object.entries(before)) {
    for (const [label, points] of Object.entries(lines)) {
      const newer = series[key][label] ?? [];
      const older = points.filter(([time]) => time > now - seconds && time < (newer[0]?.[0] ?? Infinity));
      if (older.length) series[key][label] = [...older, ...newer];
    }
  }
  known = { span: seconds, at: Date.now(), series };
}

export function showPlots(state, seconds) {
  if (seconds) remember(state.series, seconds, state.now);
  const firsts = Object.values(known.series.behind ?? {}).map((points) => points[0][0]);
  const start = Math.max(state.now - span(), Math.min(state.now - LEAST_SECONDS, ...firsts));
  rememberMarks(state);
  const marks = showMarks(state, start);
  for (const key of Object.keys(PLOTS)) {
    if (!$(`#plot-${key}`)) $("#plots").append(make("figure", { id: `plot-${key}` }));
  }
  for (const [key, plot] of Object.entries(PLOTS)) draw($(`#plot-${key}`), plot, known.series[key] ?? {}, marks, start, state.now);
}
