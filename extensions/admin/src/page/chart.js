// Draws time series.

const HISTORY_SECONDS = 600;
// A longer interval between samples is drawn as a gap.
const GAP_SECONDS = 10;

// Each series is [field of a sample, label, tone]. A sample's `at` is in seconds.
function drawChart(id, series, samples) {
  const chart = byId(id);
  const { width, height } = chart.getBoundingClientRect();
  const [left, right, top, bottom] = [40, width - 2, 8, height - 20];
  const end = samples.at(-1)?.at ?? 0;
  const span = [60, 120, 300].find((it) => it >= end - (samples[0]?.at ?? 0)) ?? HISTORY_SECONDS;
  const peak = Math.max(2, ...samples.flatMap((sample) => series.map(([field]) => sample[field] ?? 0)));
  const unit = 10 ** Math.floor(Math.log10(peak));
  const limit = unit * [1, 2, 4, 6, 8, 10].find((step) => step * unit >= peak);
  const x = (at) => right - ((end - at) / span) * (right - left);
  const y = (value) => bottom - (value / limit) * (bottom - top);

  const grid = [0, limit / 2, limit].flatMap((value) => [
    svg("line", { x1: left, x2: right, y1: y(value), y2: y(value) }),
    svg("text", { x: left - 6, y: y(value) + 4, "text-anchor": "end" }, compact(value)),
  ]);
  const times = [[span, "start"], [span / 2, "middle"], [0, "end"]].map(([ago, anchor]) => {
    const label = ago === 0 ? "now" : `${ago < 120 ? `${ago} s` : `${ago / 60} min`} ago`;
    return svg("text", { x: x(end - ago), y: height - 4, "text-anchor": anchor }, label);
  });
  const lines = series.toReversed().flatMap(([field, , tone]) =>
    unbrokenRuns(samples.filter((sample) => sample[field] != null)).flatMap((run) => {
      const points = run.map((sample) => `${x(sample.at)},${y(sample[field])}`).join(" ");
      const base = `${x(run.at(-1).at)},${bottom} ${x(run[0].at)},${bottom}`;
      return [svg("polygon", { class: tone, points: `${points} ${base}` }), svg("polyline", { class: tone, points })];
    }),
  );
  chart.replaceChildren(...grid, ...times, ...lines);
  const entry = ([field, label, tone]) => html("span", { class: tone }, `${label} ${count(samples.at(-1)?.[field])}`);
  show(byId(`${id}-legend`), series.map(entry));
}

function unbrokenRuns(samples) {
  const runs = [];
  samples.forEach((sample, at) => {
    if (at === 0 || sample.at - samples[at - 1].at > GAP_SECONDS) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}
