// Routes between the views, polls the visible one, and handles the login and a node that does not reply.
//
// URLs are relative, so that the console also works below a path of a proxy.

import { byId, copy, fill, html, note, seconds } from "./dom.js";
import { showKey, showKeys } from "./keys.js";
import { showOverview } from "./overview.js";
import { showSize } from "./size.js";

const POLL_MS = 2000;
const TIMEOUT_MS = 6000;
const LINKS_MAX = 5;
/** The header and the links to other members come from the overview, so the other views renew it at this age. */
const OVERVIEW_AGE_MAX_MS = 30_000;

/** Each view also keeps its last reply in `data`, and the time of that in `received_ms`. */
const views = {
  overview: { path: "api/overview", show: showOverview },
  size: { path: "api/advice", show: showSize },
  keys: { path: "api/keys", show: showKeys },
};
const login = byId("login");
const lookup = byId("lookup");
let timer;
/** Replies can overtake each other. Only that of the latest poll, and of the latest lookup, is shown. */
let polls = 0;
let lookups = 0;

const currentName = () => Object.keys(views).find((name) => location.hash === `#${name}`) ?? "overview";

/** Throws an error with a sentence for the user. It has a `status` if the node itself replied. */
async function request(path, { method = "GET", authorization = sessionStorage.token && `Bearer ${sessionStorage.token}` } = {}) {
  let response, body;
  try {
    const headers = authorization ? { authorization } : {};
    response = await fetch(path, { method, headers, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    body = await response.json();
  } catch {
    throw new Error("The node is unreachable.");
  }
  if (!response.ok) throw Object.assign(new Error(body.error ?? `Status ${response.status}.`), { status: response.status });
  return body;
}

async function poll() {
  clearTimeout(timer);
  if (document.hidden || !login.hidden) return;
  const number = ++polls;
  const view = views[currentName()];
  const isOverviewFresh = Date.now() - views.overview.received_ms < OVERVIEW_AGE_MAX_MS;
  if (view !== views.overview && !isOverviewFresh) load(views.overview).then(render, () => {});
  const error = await load(view).then(() => null, (error) => error);
  if (number !== polls) return;
  if (error?.status === 401) return askForLogin();
  timer = setTimeout(poll, POLL_MS);
  document.body.classList.toggle("is-stale", error !== null);
  fill(byId("trouble"), error && trouble(error, view));
  render();
}

async function load(view) {
  view.data = await request(view.path);
  view.received_ms = Date.now();
}

function render() {
  const current = currentName();
  const { data, show } = views[current];
  for (const name of Object.keys(views)) {
    byId(`${name}-view`).hidden = name !== current || !data;
    document.querySelector(`nav [href="#${name}"]`).ariaCurrent = name === current ? "page" : null;
  }
  byId("loading").hidden = Boolean(data) || !login.hidden || byId("trouble").hasChildNodes();
  byId("avalanche-notice").hidden = current === "overview" || !views.overview.data?.forecast.avalanches.length;
  byId("log-out").hidden = !sessionStorage.token;
  if (views.overview.data) showIdentity(views.overview.data);
  if (data) show(data);
}

function showIdentity({ cluster_name, node, version, user }) {
  document.title = `${cluster_name} · Rondache`;
  const parts = Object.entries({ cluster: cluster_name, node, version, user }).filter(([, value]) => value != null);
  fill(byId("identity"), parts.map(([term, value]) => html("span", {}, `${term} `, html("b", {}, value))));
}

function trouble(error, { received_ms }) {
  const others = views.overview.data?.members.filter(({ is_me, admin, state }) => !is_me && admin && !["dead", "left"].includes(state));
  const link = ({ admin, name }) => html("a", { href: `${location.protocol}//${admin}/#${currentName()}` }, name);
  // A screen reader must not announce the age every two seconds.
  const age = html("span", { "aria-live": "off" }, received_ms && `The figures are ${seconds((Date.now() - received_ms) / 1000)} old. `);
  return note("bad",
    html("h2", {}, error.message),
    html("p", {}, age, "The console keeps trying."),
    !error.status && others?.length > 0 && html("p.links", {}, "Other members' consoles:", others.slice(0, LINKS_MAX).map(link)));
}

function askForLogin() {
  if (sessionStorage.token || Object.values(views).some((view) => view.data)) return forgetUser("Your login has ended. Log in again.");
  login.hidden = false;
  document.body.classList.remove("is-stale");
  fill(byId("trouble"));
  fill(byId("login-error"), sessionStorage.notice);
  sessionStorage.removeItem("notice");
  render();
  login.elements.user.focus();
}

/** The reload makes sure that no key name stays in the page for the next user. */
function forgetUser(notice = "") {
  sessionStorage.removeItem("token");
  sessionStorage.notice = notice;
  location.reload();
}

async function logIn(event) {
  event.preventDefault();
  const { user, password } = login.elements;
  const credentials = new TextEncoder().encode(`${user.value || "default"}:${password.value}`);
  fill(byId("login-error"));
  try {
    const { token } = await request("api/session", { method: "POST", authorization: `Basic ${btoa(String.fromCharCode(...credentials))}` });
    sessionStorage.token = token;
  } catch (error) {
    password.select();
    return fill(byId("login-error"), error.message);
  }
  login.reset();
  login.hidden = true;
  resume();
}

async function logOut() {
  polls++;
  clearTimeout(timer);
  // The browser forgets the token even if the node is unreachable.
  await request("api/session", { method: "DELETE" }).catch(() => {});
  forgetUser();
}

async function lookUp(event) {
  event.preventDefault();
  const number = ++lookups;
  const { db, key } = lookup.elements;
  fill(byId("key"), html("p.muted", {}, "Loading…"));
  const reply = await request(`api/key?db=${db.valueAsNumber}&name=${encodeURIComponent(key.value)}`).catch((error) => error);
  if (number !== lookups) return;
  if (reply instanceof Error) fill(byId("key"), html("p.error", {}, reply.message));
  else showKey(reply);
}

function onClick({ target }) {
  const button = target.closest("button");
  if (button?.matches(".copy")) copy(button);
  if (button?.matches(".hot-key")) {
    lookup.elements.db.value = button.dataset.db;
    lookup.elements.key.value = button.textContent;
    lookup.elements.key.focus();
    lookup.requestSubmit();
  }
}

function resume() {
  render();
  poll();
}

login.addEventListener("submit", logIn);
lookup.addEventListener("submit", lookUp);
byId("log-out").addEventListener("click", logOut);
document.addEventListener("click", onClick);
document.addEventListener("visibilitychange", poll);
addEventListener("hashchange", resume);
addEventListener("resize", render);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", render);
resume();
