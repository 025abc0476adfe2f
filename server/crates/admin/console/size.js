// The Size view: the advice, the predicted hit ratio at other sizes, and why keys miss.

import {
  bar, byId, bytes, command, count, counted, empty, fill, html, note, percent, rate, seconds, silence, status, svg, table, wholePercent,
} from "./dom.js";

const CAUSES = [
  { field: "evicted", label: "evicted", color: "amber", hint: "More memory would have kept the key." },
  { field: "expired", label: "expired", color: "violet", hint: "The key's TTL had ended." },
  { field: "deleted", label: "deleted", color: "pink", hint: "A client had deleted the key." },
  { field: "never_stored", label: "never stored", color: "cyan", hint: "No client had written the key." },
  { field: "unknown", label: "unknown", color: "grey", hint: "The sample does not know why." },
];
const HEIGHT = 330;
const MARGIN = { top: 30, right: 24, bottom: 44, left: 48 };
const LETTER_WIDTH = 7.3;

export const causeBar = (causes) => bar(...CAUSES.map(({ field, color }) => [causes[field], color]));

/** Such as "80 % expired", or nothing without misses. */
export function mainCause(causes) {
  const { field, label } = CAUSES.reduce((most, cause) => (causes[cause.field] > causes[most.field] ? cause : most));
  return causes[field] > 0 ? `${wholePercent(causes[field])} ${label}` : null;
}

export function showSize(report) {
  const { lacking, scenarios, advice } = report;
  fill(byId("size-notes"), silence(report.silent_members), lacking && note("busy", html("h2", {}, lacking), basis(report)));
  fill(byId("advice"), advice.length > 0 && [html("h2", {}, "Advice"), html("ul.advice", {}, advice.map(adviceItem))]);
  fill(byId("causes"), causeList(report.causes));
  const now = scenarios.find(({ name }) => name === "now");
  byId("forecast").hidden = !now;
  if (!now) return;
  fill(byId("curve"), curve(scenarios, now, byId("curve").clientWidth));
  fill(byId("scenarios"), scenarioTable(scenarios, now), basis(report));
}

/** A sentence has the names of families in backticks. */
export const withNames = (text) => text.split("`").map((part, at) => (at % 2 === 0 ? part : html("code", {}, part)));

export function adviceItem({ level, text, command: line }) {
  return html("li", {}, status(level, html("span", {}, withNames(text.replaceAll(" %", "\u00a0%")))), line && command(line));
}

function basis({ reads, window_s, nodes, replicas, memory_bytes, is_limited }) {
  const memory = is_limited ? `${bytes(memory_bytes)} of memory in all` : `${bytes(memory_bytes)} in use, without a limit`;
  return html("p.muted.basis", {},
    `Based on ${counted(reads, "read")} in ${seconds(window_s)}: ${counted(nodes, "node")}, ${counted(replicas, "replica")}, ${memory}.`);
}

function scenarioTable(scenarios, now) {
  const change = (scenario) => {
    const share = scenario.loads_per_s / now.loads_per_s - 1;
    if (!Number.isFinite(share) || Math.abs(share) < 0.005) return null;
    return html(share < 0 ? "span.better" : "span.worse", {}, share < 0 ? "−" : "+", `${count(Math.abs(share) * 100)} %`);
  };
  return table("Other sizes", scenarios, ({ name }) => name, [
    { title: "Size", cell: ({ label }) => html("span.wrap", {}, label) },
    { title: "Hit ratio", isNumber: true, cell: ({ hit_ratio }) => percent(hit_ratio) },
    { title: "Loads/s", isNumber: true, cell: ({ loads_per_s }) => rate(loads_per_s), hint: "The origin's loads per second" },
    { title: "Change", isNumber: true, cell: change, hint: "The change of the origin's loads" },
  ]);
}

function causeList(causes) {
  if (!mainCause(causes)) return empty("The sample has no misses.");
  const item = ({ field, label, color, hint }) =>
    html("p", {}, html("strong", {}, wholePercent(causes[field])), html(`span.swatch.${color}`, {}, label), html("small", {}, hint));
  return [causeBar(causes), html("div.values", {}, CAUSES.map(item))];
}

/** Round hit ratios that enclose all of the scenarios. */
function ratioTicks(scenarios) {
  const percents = scenarios.map(({ hit_ratio }) => hit_ratio * 100);
  const [worst, best] = [Math.min(...percents), Math.max(...percents)];
  // The lowest point needs room for its label.
  const [lowest, highest] = [Math.max(worst - 2 - (best - worst) / 8, 0), Math.min(best + 2, 100)];
  const step = [1, 2, 5, 10, 20].find((step) => highest - lowest <= step * 6);
  const first = Math.floor(lowest / step);
  return Array.from({ length: Math.ceil(highest / step) - first + 1 }, (_, at) => ((first + at) * step) / 100);
}

/** It is drawn for its real width, so that the text has the same size on a phone. */
function curve(scenarios, now, width) {
  const limited = scenarios.filter(({ capacity }) => capacity != null);
  const unlimited = scenarios.find(({ capacity }) => capacity == null);
  const ratios = ratioTicks(scenarios);
  const capacityMax = Math.max(limited.at(-1).capacity, 2);
  const capacities = Array.from({ length: Math.floor(capacityMax * 2) + 1 }, (_, at) => at / 2);
  const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, HEIGHT - MARGIN.bottom];
  const xOf = (capacity) => left + (capacity / capacityMax) * (right - left);
  const yOf = (ratio) => bottom - ((ratio - ratios[0]) / (ratios.at(-1) - ratios[0])) * (bottom - MARGIN.top);
  const across = (ratio) => ({ d: `M${left} ${yOf(ratio)}H${right}` });
  const points = limited.map((scenario) => ({ ...scenario, x: xOf(scenario.capacity), y: yOf(scenario.hit_ratio) }));
  const here = points.find(({ name }) => name === "now");
  const others = points.filter((point) => point !== here);
  const byDistance = (a, b) => Math.abs(a.x - here.x) - Math.abs(b.x - here.x);
  const line = points.map(({ x, y }) => `${x} ${y}`).join("L");
  return svg("svg.curve", { width, height: HEIGHT, role: "img", "aria-label": "The predicted hit ratio at other sizes" },
    ratios.map((ratio) => [svg("path.grid", across(ratio)), svg("text.end.muted", { x: left - 8, y: yOf(ratio) }, wholePercent(ratio))]),
    capacities.map((capacity) => svg("text.muted", { x: xOf(capacity), y: bottom + 14 }, `${capacity}×`)),
    svg("text.muted", { x: (left + right) / 2, y: bottom + 34 }, "room for keys, relative to now"),
    svg("path.area", { d: `M${points[0].x} ${bottom}L${line}V${bottom}` }),
    svg("path.line", { d: `M${line}` }),
    unlimited && [
      svg("path.limit", across(unlimited.hit_ratio)),
      svg("text.start", { x: left + 4, y: yOf(unlimited.hit_ratio) - 11 }, `${unlimited.label}: ${percent(unlimited.hit_ratio)}`),
    ],
    others.map(({ x, y, label, hit_ratio }) => svg("circle", { cx: x, cy: y, r: 4 }, svg("title", {}, `${label}: ${percent(hit_ratio)}`))),
    svg("circle.here", { cx: here.x, cy: here.y, r: 7 }),
    pointLabels([{ ...here, label: "you are here" }, ...others.toSorted(byDistance)], width));
}

/** The curve rises, so there is room below and to the right of a point. A label that finds none is left to the table. */
function pointLabels(points, width) {
  const taken = points.map(({ x, y }) => ({ x: x - 4, y, length: 8 }));
  const overlap = (a, b) => Math.abs(a.y - b.y) < 15 && a.x < b.x + b.length + 6 && b.x < a.x + a.length + 6;
  return points.map((point) => {
    const length = point.label.length * LETTER_WIDTH;
    const x = Math.min(point.x - 4, width - length);
    const isHere = point.name === "now";
    const places = [20, 36, 52].map((below) => ({ x, y: point.y + below, length }));
    const place = places.find((place) => place.y < HEIGHT - MARGIN.bottom - 4 && !taken.some((other) => overlap(place, other)))
      ?? (isHere && { x, y: point.y - 22, length });
    if (!place) return null;
    taken.push(place);
    return [
      svg("path.leader", { d: `M${point.x} ${point.y + 7}V${Math.max(place.y - 8, point.y + 7)}` }),
      svg(isHere ? "text.start.here" : "text.start", { x, y: place.y }, point.label),
    ];
  });
}
