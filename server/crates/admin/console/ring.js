// Draws the ring: a sector for each member, grouped by zone. Its pale end stands for slots that have yet to arrive or to go.

import { count, counted, html, seconds, svg, wholePercent } from "./dom.js";

const SLOTS = 16384;
const RADIUS = { members: 112, zones: 138, zoneNames: 149 };
/** A member without slots still gets a sector, in which its number fits. */
const SECTOR_MIN = SLOTS / 48;
const LETTER_WIDTH = 6.6;

/** Angles are in turns, clockwise from the top. */
function point(radius, angle) {
  return [Math.sin(angle * 2 * Math.PI) * radius, -Math.cos(angle * 2 * Math.PI) * radius].map((value) => value.toFixed(2));
}

/** It consists of two halves, because one arc of SVG cannot be a full circle. */
function arc(radius, from, to) {
  const half = (end) => `A${radius} ${radius} 0 0 ${Number(to > from)} ${point(radius, end)}`;
  return `M${point(radius, from)}${half((from + to) / 2)}${half(to)}`;
}

/** The text along an arc, or nothing if it does not fit. */
function arcLabel(id, text, radius, from, to) {
  if (text.length * LETTER_WIDTH + 8 > (to - from) * 2 * Math.PI * radius) return null;
  const isUpsideDown = Math.abs((from + to) / 2 - 0.5) < 0.25;
  const path = svg("path", { id, d: isUpsideDown ? arc(radius, to, from) : arc(radius, from, to) });
  return [path, svg("text", {}, svg("textPath", { href: `#${id}`, startOffset: "50%" }, text))];
}

function sectorsOf(members) {
  const sizeOf = (member) => Math.max(member.slots_owned, member.slots_planned, SECTOR_MIN);
  const total = members.reduce((sum, member) => sum + sizeOf(member), 0);
  const gap = members.length > 1 ? 0.0015 : 0;
  let end = 0;
  return members.map((member) => {
    const from = end;
    end += sizeOf(member) / total;
    return { member, from: from + gap, to: end - gap };
  });
}

function memberSector({ member, from, to }) {
  const { name, number, color, slots_owned, slots_planned } = member;
  const settled = Math.min(slots_owned, slots_planned) / Math.max(slots_owned, slots_planned, 1);
  const [x, y] = point(RADIUS.members, (from + to) / 2);
  const label = (text) => arcLabel(`member-${number}`, text, RADIUS.members, from, to);
  const numeral = svg(to - from < 0.03 ? "text.tiny" : "text", { x, y }, number);
  return svg(`g.${color}`, {},
    svg("title", {}, `${name} owns ${count(slots_owned)} slots, and should own ${count(slots_planned)}`),
    svg("path.sector.pale", { d: arc(RADIUS.members, from, to) }),
    svg("path.sector", { d: arc(RADIUS.members, from, from + (to - from) * settled) }),
    label(`${name} · ${wholePercent(slots_owned / SLOTS)}`) ?? label(name) ?? numeral);
}

function zoneArcs(sectors) {
  const zones = new Set(sectors.map(({ member }) => member.zone).filter((zone) => zone !== ""));
  return [...zones].map((zone, at) => {
    const own = sectors.filter(({ member }) => member.zone === zone);
    const [from, to] = [own[0].from + 0.004, own.at(-1).to - 0.004];
    return svg("g.zone", {},
      svg("title", {}, `Zone ${zone}`),
      svg("path.bracket", { d: arc(RADIUS.zones, from, to) }),
      arcLabel(`zone-${at}`, zone, RADIUS.zoneNames, from, to));
  });
}

function caption(moving, unowned) {
  const eta = moving?.seconds_left != null && `, about ${seconds(moving.seconds_left)}`;
  return html("figcaption", {},
    unowned > 0 && html("p.error", {}, `${counted(unowned, "slot")} without an owner`),
    moving && html("p", {},
      html("progress", { max: moving.slots_done + moving.slots_left, value: moving.slots_done, "aria-label": "Slots moved" }),
      `${counted(moving.slots_left, "slot")} to move or copy`, eta),
    html("p.muted", {}, `Each member's share${moving ? ", pale where it changes" : ""}.`));
}

/** `members` have a `number` and a `color`. */
export function ring({ moving, replicas }, members) {
  const present = members.filter((member) => member.state !== "left");
  const sectors = sectorsOf(present.toSorted((a, b) => a.number - b.number));
  const replicaCount = Math.min(replicas, present.filter((member) => member.state !== "dead").length - 1);
  const unowned = members.reduce((left, member) => left - member.slots_owned, SLOTS);
  return html("figure", {},
    svg("svg.ring", { viewBox: "-160 -160 320 320", role: "img", "aria-label": "The members' shares of the slots" },
      svg("g", {}, zoneArcs(sectors)),
      svg("g", {}, sectors.map(memberSector)),
      svg("text.total", { y: -10 }, counted(present.length, "member")),
      svg("text.muted", { y: 14 }, replicaCount > 0 ? `${counted(replicaCount, "replica")} per slot` : "no replicas")),
    caption(moving, unowned));
}
