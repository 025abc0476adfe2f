// The first screen: health, charts, the forecast, the ring, members and events.

import { TimeChart } from "./charts.js";
import {
  bar, byId, bytes, command, compact, count, empty, fill, html, micros, millis, note, percent, rate, scroller, status, table, time,
  wholePercent,
} from "./dom.js";
import { ring } from "./ring.js";
import { adviceItem, withNames } from "./size.js";

const COLORS = ["blue", "teal", "violet", "amber", "pink", "green", "cyan", "brown"];
const LEVEL_OF_STATE = { active: "ok", joining: "busy", leaving: "busy", suspect: "warn", dead: "bad" };

const charts = [
  {
    title: "Hit ratio", format: percent, tick: wholePercent, max: 1,
    series: [{ field: "hit_ratio", label: "of reads", color: "teal" }],
  },
  {
    title: "Requests", format: rate, tick: compact,
    series: [{ field: "requests", label: "per second", color: "blue" }],
  },
  {
    title: "Latency", format: micros, tick: micros, hint: "The time that commands run inside the slowest node, without the network",
    series: [{ field: "p50_us", label: "median", color: "cyan" }, { field: "p99_us", label: "99th percentile", color: "violet" }],
  },
  {
    title: "Origin loads", format: rate, tick: compact, hint: "Each read that misses counts as one load from the origin",
    series: [
      { field: "loads", label: "per second", color: "amber" },
      { field: "loads_saved", label: "saved by the shield", color: "green" },
    ],
  },
  {
    title: "Memory", format: bytes, tick: bytes, steps: Array.from({ length: 50 }, (_, power) => 2 ** power),
    hint: "Of all nodes, with replicas and the buffers of clients",
    series: [{ field: "used_bytes", label: "used", color: "blue" }, { field: "limit_bytes", label: "limit", color: "grey" }],
  },
  {
    title: "Evictions", format: rate, tick: compact,
    series: [{ field: "evictions", label: "keys per second", color: "pink" }],
  },
].map((options) => new TimeChart(byId("charts"), options));

const forecastChart = new TimeChart(byId("coming"), {
  title: "Avalanche forecast", format: compact, tick: compact, isForecast: true, hint: "Cached values only, estimated from a sample",
  series: [
    { field: "keys_per_s", label: "keys expire per second", color: "violet" },
    { field: "loads_per_s", label: "expected loads per second", color: "amber" },
  ],
});

/** By name, so that a member keeps its colour while others come and go. */
const colors = new Map();

export function showOverview(overview) {
  const members = overview.members.map((member) => ({ ...member }));
  const compare = new Intl.Collator("en", { numeric: true }).compare;
  const present = members.filter(({ state }) => state !== "left");
  const sorted = present.toSorted((a, b) => compare(a.zone, b.zone) || compare(a.name, b.name));
  sorted.forEach((member, at) => {
    if (!colors.has(member.name)) colors.set(member.name, COLORS[colors.size % COLORS.length]);
    member.color = member.state === "dead" ? "grey" : colors.get(member.name);
    member.number = at + 1;
  });
  fill(byId("health"), health(overview));
  fill(byId("ring"), ring(overview, members));
  fill(byId("members"), memberTable(sorted));
  fill(byId("events"), eventList(overview.events));
  for (const chart of charts) chart.show(overview.history);
  showForecast(overview);
}

function showForecast({ forecast: { steps, avalanches }, health }) {
  const section = byId("coming");
  const isComing = avalanches.length > 0;
  section.hidden = steps.length === 0;

  // Only an outage is more urgent than an avalanche. The section moves only if it must, because that takes its focus.
  const urgentPlace = byId(health.level === "bad" ? "charts" : "health");
  const next = isComing ? urgentPlace : document.querySelector(".ring-first");
  if (section.nextElementSibling !== next) next.before(section);

  const list = html("ul.advice", {}, avalanches.flatMap(({ advice }) => advice.map(adviceItem)));
  fill(byId("avalanches"), isComing && note("warn", scroller("Coming avalanches", list)));
  if (steps.length > 0) forecastChart.show(steps);
}

function health({ health, problems, notes, growth, invalidators }) {
  const item = ({ members = [], what, remedy, command: line }) => html("li", {},
    html("p", {}, members.length > 0 && html("b", {}, `${members.join(", ")}: `), withNames(what)),
    html("p.muted", {}, remedy), line && command(line));
  return note(health.level,
    html("h2", { "aria-live": "polite" }, status(health.level, health.sentence)),
    problems.length > 0 && html("ul.problems", {}, problems.map(item)),
    notes.length > 0 && html("ul.problems", {}, notes.map(item)),
    ...invalidators.map((line) => html("p", {}, line.replace(/^t/, "T"))),
    growth && html("p", {}, growth.answer),
    growth?.obstacles.length > 0 && html("ul.problems", {}, growth.obstacles.map(item)));
}

function memberTable(members) {
  const name = ({ name, number, color, is_me }) => html("span.member", {},
    html(`span.badge.${color}`, {}, number), html("b.name", { title: name }, name), is_me && html("small", {}, "this node"));
  const slots = ({ slots_owned: owned, slots_planned: planned }) => count(owned) + (owned === planned ? "" : ` → ${count(planned)}`);
  const memory = ({ memory_bytes: used, memory_bytes_max: max }) =>
    used != null && max > 0 ? html("span", { title: `of ${bytes(max)}` }, bytes(used), bar([used / max, "blue"])) : bytes(used);
  return table("Members", members, (member) => member.address, [
    { title: "Member", cell: name },
    { title: "State", cell: ({ state }) => status(LEVEL_OF_STATE[state], state) },
    ...(members.some(({ zone }) => zone !== "") ? [{ title: "Zone", cell: ({ zone }) => html("span.name", { title: zone }, zone) }] : []),
    { title: "Address", cell: ({ address }) => address },
    { title: "Slots", isNumber: true, cell: slots, hint: "The slots that it owns → those that it should own" },
    { title: "Replica of", isNumber: true, cell: ({ slots_copied }) => count(slots_copied), hint: "The slots that it replicates" },
    { title: "Keys", isNumber: true, cell: ({ keys }) => count(keys) },
    { title: "Memory", isNumber: true, cell: memory },
    { title: "Lag", isNumber: true, cell: ({ lag_ms }) => millis(lag_ms), hint: "The replication lag" },
  ]);
}

function eventList(events) {
  if (events.length === 0) return empty("No events since this node started.");
  const item = ({ at_ms, level, text }) => html("li", { "data-id": `${at_ms} ${text}` }, time(at_ms), status(level, text));
  return scroller("Recent events", html("ol.events", {}, events.map(item)));
}
