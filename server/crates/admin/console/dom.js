// Builds elements, updates them in place, and formats figures.
//
// Names of keys, nodes and zones may contain HTML. Strings only become text nodes or values of attributes, never markup.

export const byId = (id) => document.getElementById(id);

/** `false` and `null` are left out, so that callers can write `condition && child`. */
const toNodes = (children) => children
  .flat(Infinity)
  .filter((child) => child !== false && child != null)
  .map((child) => (child instanceof Node ? child : new Text(child)));

const builder = (namespace) => (tag, attributes = {}, ...children) => {
  const [name, ...classes] = tag.split(".");
  const element = document.createElementNS(namespace, name);
  element.classList.add(...classes);
  for (const [attribute, value] of Object.entries(attributes)) {
    if (value != null) element.setAttribute(attribute, value);
  }
  element.append(...toNodes(children));
  return element;
};

/** `html("p.muted", { title }, "text", child)` */
export const html = builder("http://www.w3.org/1999/xhtml");
export const svg = builder("http://www.w3.org/2000/svg");

/**
 * Makes the content of `parent` equal to `children`. Nodes that are there already stay, and with them the focus, selected text and
 * scroll positions. An element with `data-id` is only matched with one that has the same.
 */
export function fill(parent, ...children) {
  const focused = document.activeElement;
  patchChildren(parent, toNodes(children));
  // A row that moves loses the focus.
  if (focused !== document.activeElement) focused.focus({ preventScroll: true });
}

function patchChildren(parent, wanted) {
  const unused = [...parent.childNodes];
  const nodes = wanted.map((node) => {
    const at = unused.findIndex((old) => old.nodeName === node.nodeName && old.dataset?.id === node.dataset?.id);
    return at < 0 ? node : patch(unused.splice(at, 1)[0], node);
  });
  for (const node of unused) node.remove();
  nodes.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

function patch(old, wanted) {
  if (old.isEqualNode(wanted)) return old;
  if (old instanceof Text) return Object.assign(old, { data: wanted.data });
  for (const name of old.getAttributeNames()) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) old.setAttribute(name, value);
  patchChildren(old, [...wanted.childNodes]);
  return old;
}

export const empty = (...children) => html("p.empty", {}, children);
export const note = (level, ...children) => html(`div.note.${level}`, {}, children);
export const status = (level, text) => html(`span.status.${level}`, {}, text);
export const keyName = (text) => html("code.name", { title: text }, text);

export const silence = (members) => members.length > 0 && note("warn", `These figures lack ${members.join(", ")}: no reply came in time.`);

/** A column is `{ title, cell(row), isNumber?, hint? }`. `idOf(row)` recognises a row after the next poll. */
export function table(label, rows, idOf, columns) {
  const classOf = (column) => (column.isNumber ? "number" : null);
  const heads = columns.map((column) => html("th", { scope: "col", class: classOf(column), title: column.hint }, column.title));
  const cells = (row) => columns.map((column) => html("td", { class: classOf(column) }, column.cell(row)));
  const body = html("tbody", {}, rows.map((row) => html("tr", { "data-id": idOf(row) }, cells(row))));
  return scroller(label, html("table", {}, html("thead", {}, html("tr", {}, heads)), body));
}

/** It takes the focus, so that the keyboard can scroll it. */
export const scroller = (label, content) => html("div.scroller", { role: "group", "aria-label": label, tabindex: 0 }, content);

/** A bar of `[share, class]` parts. It is SVG, because the content security policy forbids widths in `style` attributes. */
export function bar(...parts) {
  let end = 0;
  const rectangles = parts.map(([share, color]) => {
    end += share;
    return svg(`rect.${color}`, { x: end - share, width: share, height: 1 });
  });
  return svg("svg.bar", { viewBox: "0 0 1 1", preserveAspectRatio: "none", "aria-hidden": true }, rectangles);
}

export const command = (text) =>
  html("span.command", { "data-id": text }, html("code", {}, text), html("button.copy", { "aria-label": `Copy ${text}` }, "Copy"));

/** Copies the command beside a button. */
export function copy(button) {
  getSelection().selectAllChildren(button.previousSibling);
  // `navigator.clipboard` does not exist on plain HTTP. If this fails too, the text stays selected for the user.
  if (!document.execCommand("copy")) return;
  getSelection().removeAllRanges();
  // A poll would undo a change of the text at once, but it leaves an animation alone.
  button.animate({ opacity: [1, 1, 0], offset: [0, 0.8, 1] }, { duration: 1500, pseudoElement: "::after" });
}

const NONE = "–";
const orNone = (format) => (value) => (value == null ? NONE : format(value));
const short = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });

/** A format that picks the largest of the `[size, suffix]` units that fits. */
const scaled = (...units) => orNone((value) => {
  const [size, suffix] = units.findLast(([size]) => value >= size) ?? units[0];
  return short(value / size) + suffix;
});

export const count = orNone((value) => Math.round(value).toLocaleString("en"));
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const percent = orNone((share) => `${(share * 100).toFixed(1)} %`);
export const wholePercent = orNone((share) => `${Math.round(share * 100)} %`);
export const compact = scaled([1, ""], [1e3, "k"], [1e6, "M"], [1e9, "G"]);
export const rate = orNone((value) => (value < 10 ? short(Math.round(value * 10) / 10) : count(value)));
export const bytes = scaled([1, " B"], [2 ** 10, " KiB"], [2 ** 20, " MiB"], [2 ** 30, " GiB"], [2 ** 40, " TiB"]);
export const micros = scaled([1, " µs"], [1e3, " ms"], [1e6, " s"]);
export const millis = scaled([1, " ms"], [1e3, " s"], [60e3, " min"], [3600e3, " h"], [86400e3, " d"]);
export const seconds = orNone((value) => (value < 120 ? `${Math.round(value)} s` : millis(Math.round(value / 60) * 60e3)));
export const clock = (at_ms) => new Date(at_ms).toLocaleTimeString("en-GB");

/** The time of day, with the date if that is not today's. */
export function time(at_ms) {
  const date = new Date(at_ms);
  const isToday = date.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  return html("time", { datetime: date.toISOString() }, day + clock(at_ms));
}
