// Line charts over time.

import { html, useEffect, useRef } from "./vendor/htm-preact.js";

export const KEPT = 300; // points of a line
const HEIGHT = 96;
const LEAST_S = 60; // a line that has just begun does not fill the width
const POWERS = Array.from({ length: 50 }, (_, power) => 2 ** power);

// Points that grow at one end: [times in seconds, values of line 1, of line 2 ...].
export function grown(points, at, values) {
  const rows = points.length ? points : [[], ...values.map(() => [])];
  return [at, ...values].map((value, index) => [...rows[index], value].slice(-KEPT));
}

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

function options(width, lines, format, isBinary) {
  const axis = {
    stroke: colour("--muted"),
    font: "11px Inter, system-ui, sans-serif",
    grid: { stroke: colour("--line"), width: 1 },
    ticks: { show: false },
  };
  return {
    width,
    height: HEIGHT,
    legend: { show: false },
    cursor: { show: false },
    padding: [6, 24, 0, 0],
    scales: {
      x: { time: true, range: timeRange },
      y: { range: (_, low, high) => [0, Math.max((high ?? 0) * 1.15, 1)] },
    },
    axes: [
      { ...axis, size: 24, gap: 10, space: 100, grid: { show: false }, values: clocks },
      {
        ...axis,
        size: 60,
        space: 28,
        incrs: isBinary ? POWERS : undefined,
        values: (_, marks) => marks.map(format),
      },
    ],
    series: [
      {},
      ...lines.map((line) => ({
        stroke: colour(line.colour),
        fill: line.isFilled ? `${colour(line.colour)}22` : undefined,
        width: 1.5,
        // A value between two gaps has no line, so it needs a dot.
        points: { show: false, size: 4, fill: colour(line.colour), filter: lonePoints },
      })),
    ],
  };
}

// The axis ends at the newest point, or now if there is none. uPlot's own range for a single point spans years.
function timeRange(plot) {
  const times = plot.data[0];
  const last = times.at(-1) ?? Date.now() / 1000;
  return [Math.min(times[0] ?? last, last - LEAST_S), last];
}

// Seconds are shown only if the ticks are less than a minute apart.
function clocks(_, marks) {
  const second = marks.some((mark) => mark % 60) ? "2-digit" : undefined;
  return marks.map((mark) => new Date(mark * 1000).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit", second }));
}

function lonePoints(plot, line) {
  const values = plot.data[line];
  return values.flatMap((value, at) => (value != null && values[at - 1] == null && values[at + 1] == null ? [at] : []));
}

// `lines`: what each is called, its colour, and `now`, its newest value in words, which screen readers hear too.
export function Chart({ title, points, lines, format, isBinary }) {
  const place = useRef(null);
  const plot = useRef(null);
  useEffect(() => {
    const make = () => {
      plot.current?.destroy();
      plot.current = new window.uPlot(
        options(place.current.clientWidth, lines, format, isBinary),
        place.current.points ?? [[], ...lines.map(() => [])],
        place.current,
      );
    };
    make();
    const sized = new ResizeObserver(() => {
      const width = place.current.clientWidth;
      if (width !== plot.current.width) plot.current.setSize({ width, height: HEIGHT });
    });
    sized.observe(place.current);
    const dark = matchMedia("(prefers-color-scheme: dark)");
    dark.addEventListener("change", make);
    return () => {
      dark.removeEventListener("change", make);
      sized.disconnect();
      plot.current.destroy();
    };
  }, []);
  useEffect(() => {
    place.current.points = points.length ? points : undefined;
    if (points.length) plot.current.setData(points);
  }, [points]);
  return html`<figure class="chart">
    <figcaption>
      <span>${title}</span>
      ${lines.map(
        (line) => html`<span class=${`key ${line.colour.slice(2)}`}>
          <strong>${line.now}</strong>${line.name && ` ${line.name}`}
        </span>`,
      )}
    </figcaption>
    <div ref=${place} role="img" aria-label=${`Graph: ${title}`}></div>
  </figure>`;
}
