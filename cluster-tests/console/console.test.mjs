// The console in Chromium, against real nodes. cluster.mjs says which variables must be set.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before, describe, test } from "node:test";

import { Cluster, PATIENCE_MS, popular, run, startChromium } from "./cluster.mjs";

const PASSWORD = "pässword: 1";
const MARKUP = "<img src=x onerror=alert(1)>";
const ALL_COMMANDS_ARE_SLOW = ["--slowlog-log-slower-than", "0"];

let browser;
before(async () => (browser = await startChromium()));
after(() => browser?.close());

async function startThree(cluster, names = ["one", "two", "three"]) {
  for (const name of names) await cluster.add(name);
  await cluster.settle();
}

/** Runs `steps(page)`. Fails if the page logs an error, breaks its content security policy, opens a dialog, or asks another origin. */
async function visit(url, steps, options = {}) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(PATIENCE_MS);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => dialog.dismiss().then(() => faults.push("a dialog")));
  page.on("request", (request) => new URL(request.url()).origin !== new URL(url).origin && faults.push(request.url()));
  page.on("console", (message) => {
    // Chromium also logs the refusals and the lost connections that these tests provoke.
    const isProvoked = message.location().url.includes("/api/") && /status of 40[13]|net::ERR_/.test(message.text());
    if (message.type() === "error" && !isProvoked) faults.push(message.text());
  });
  try {
    await page.goto(url);
    await steps(page);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(faults, await page.innerText("body"));
    throw error;
  } finally {
    await page.close();
  }
}

const see = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const seeMember = (page, name, state) => page.locator("#members tr", { hasText: name }).getByText(state, { exact: true }).waitFor();
const hasFocus = (locator) => locator.evaluate((element) => element === document.activeElement);

/** The page asks again only after it has shown a reply. */
async function nextPoll(page, path) {
  await page.waitForResponse(`**/api/${path}`);
  await page.waitForRequest(`**/api/${path}`);
}

async function lookUp(page, name) {
  await page.getByLabel("Name", { exact: true }).fill(name);
  await page.keyboard.press("Enter");
}

async function logIn(page, user, password) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await page.keyboard.press("Enter");
}

/** Repeats `request` for as long as `steps` runs. */
async function during(request, steps) {
  let isDone = false;
  const traffic = async () => {
    while (!isDone) await request();
  };
  await Promise.all([traffic(), steps().finally(() => (isDone = true))]);
}

describe("members", () => {
  const cluster = new Cluster();
  before(() => startThree(cluster));
  after(() => cluster.stop());

  test("a coming avalanche is drawn and announced, until its commands are sent", () => visit(cluster.nodes[1].url, async (page) => {
    const [client, keys] = [cluster.client(), Array.from({ length: 30_000 }, (_, id) => `price:${id}`)];
    const deadline_ms = Date.now() + 600_000;
    await Promise.all(keys.map((key) => client.set(key, "9.90", "PXAT", deadline_ms)));
    await during(() => client.mget(Array.from({ length: 2000 }, () => keys[popular(keys.length, 1)])), async () => {
      await see(page, "#avalanches", /An avalanche is coming. About [23]\d,000 keys of price: expire between/);
      await see(page, "#coming .values", /\dk.*expected loads/);
      await see(page, "#avalanches .command", "EARLY");
      await see(page, "#overview-view > #coming:first-child");
      await page.getByRole("link", { name: "Keys" }).click();
      await page.getByRole("link", { name: "See the forecast" }).click();
    });
    await see(page, "#health .note.ok");
    assert.match((await run(process.env.TEST_NODE_BINARY, ["doctor", "--node", cluster.nodes[2].address])).stdout, /note: An avalanche/);
    const metrics = async () => (await fetch(`${cluster.nodes[0].url}metrics`, { signal })).text();
    const signal = AbortSignal.timeout(PATIENCE_MS);
    while (!/^rondache_predicted_avalanche_loads_per_second [1-9]/m.test(await metrics())) await nextPoll(page, "overview");
    for (const line of await page.locator("#avalanches .command code").allInnerTexts()) await run(process.env.TEST_NODE_BINARY, line.split(" ").slice(1));
    await page.locator("#avalanches").waitFor({ state: "hidden" });
    await see(page, "#overview-view > #health:first-child");
    await client.flushall();
  }));

  test("an open page shows a node that dies, and one that joins", () => visit(cluster.nodes[0].url, async (page) => {
    await see(page, "#health .note.ok");
    await see(page, "#ring", "3 members");
    const healthy = await page.innerText("#health h2");

    cluster.nodes[2].child.kill("SIGKILL");
    await seeMember(page, "three", "dead");
    await see(page, "#health .command", `rondache forget --node ${cluster.nodes[0].address} three`);
    await see(page, "#events li", /three.*dead/);
    assert.notEqual(await page.innerText("#health h2"), healthy);

    await cluster.add("four");
    await seeMember(page, "four", "active");
    await see(page, "#events li", "four");
    await see(page, "#ring text", "four");
    await see(page, "#events li", /5,46\d slots change their owner/);
    await see(page, "#charts .values", /\d MiB.*used/);
  }));

  test("the page says that its node is frozen, and recovers by itself", () => visit(cluster.nodes[1].url, async (page) => {
    await seeMember(page, "two", "active");
    cluster.nodes[1].child.kill("SIGSTOP");
    await see(page, "#trouble", "unreachable").finally(() => cluster.nodes[1].child.kill("SIGCONT"));
    await page.locator("#trouble").waitFor({ state: "hidden" });
  }));

  test("the page of a dead node keeps its figures, and links to other members", () => visit(cluster.nodes[0].url, async (page) => {
    await seeMember(page, "two", "active");
    cluster.nodes[0].child.kill("SIGKILL");
    await see(page, "#trouble", /unreachable.*figures are \d+ s old/);
    await see(page, ".is-stale #members", "one");
    assert.equal(await page.getByRole("link", { name: "two" }).getAttribute("href"), `${cluster.nodes[1].url}#overview`);
  }));
});

describe("login", () => {
  const cluster = new Cluster({ password: PASSWORD, options: ALL_COMMANDS_ARE_SLOW });
  before(() => startThree(cluster));
  after(() => cluster.stop());

  test("only the right password opens the console, until the user logs out", () => visit(cluster.nodes[1].url, async (page) => {
    await logIn(page, "", "wrong");
    await see(page, "#login-error", /\w/);
    assert.equal(await page.textContent("#members"), "");

    await logIn(page, "", PASSWORD);
    await seeMember(page, "three", "active");
    await page.reload();
    await see(page, "#identity", "user default");
    const { token, ...stored } = await page.evaluate(() => ({ ...localStorage, ...sessionStorage }));
    assert.deepEqual(stored, {});

    await page.getByRole("button", { name: "Log out" }).click();
    await see(page, "#login");
    assert.equal(await page.textContent("#members"), "");
    const reply = await fetch(`${cluster.nodes[1].url}api/overview`, { headers: { authorization: `Bearer ${token}` } });
    assert.equal(reply.status, 401);
  }));

  test("a user sees only names that it may read, and nothing once it is deleted", async () => {
    const client = cluster.client();
    const url = `${cluster.nodes[0].url}#keys`;
    await client.acl("SETUSER", "guest", "on", ">guest", "~public:*", "+@all");
    await client.call("SHIELD", "SET", "secret:");
    await Promise.all(Array.from({ length: 2000 }, (_, id) => [client.set(`public:${id}`, "x"), client.set(`secret:${id}`, "x")]).flat());
    await during(() => Promise.all([client.get("public:1"), client.get("secret:1")]), async () => {
      await visit(url, async (page) => {
        await logIn(page, "default", PASSWORD);
        for (const part of ["#families", "#hot-keys", "#rules", "#slow"]) await see(page, part, "secret:");
      });
      await visit(url, async (page) => {
        await logIn(page, "guest", "guest");
        for (const part of ["#families", "#hot-keys"]) await see(page, part, "public:");
        await see(page, "#keys-notes", "hidden");
        for (const path of ["overview", "advice", "keys"]) {
          const get = async (path) => (await fetch(path, { headers: { authorization: `Bearer ${sessionStorage.token}` } })).text();
          assert.doesNotMatch(await page.evaluate(get, `api/${path}`), /secret:/);
        }

        await lookUp(page, "public:1");
        await see(page, "#key", "string");
        const refusal = page.waitForResponse("**/api/key?*");
        await lookUp(page, "secret:1");
        assert.equal((await refusal).status(), 403);
        await see(page, "#key .error");

        await client.acl("DELUSER", "guest");
        await see(page, "#login-error", "Your login has ended");
        assert.doesNotMatch(await page.content(), /public:/);
      });
    });
  });
});

describe("views", () => {
  const cluster = new Cluster({ options: ["--maxmemory", "32mb", ...ALL_COMMANDS_ARE_SLOW] });
  const url = (view) => `${cluster.nodes[0].url}#${view}`;
  before(() => startThree(cluster, ["one", "two", "<b>three</b>"]));
  after(() => cluster.stop());

  test("the Size view draws a curve once it has enough data", () => visit(url("size"), async (page) => {
    await see(page, "#size-notes", "Not enough data yet");
    assert(await page.locator("#forecast").isHidden());
    const client = cluster.client();
    const read = async (key) => (await client.getBuffer(key)) ?? client.set(key, randomBytes(8000));
    await during(() => Promise.all(Array.from({ length: 100 }, () => read(`item:${popular(20_000)}`))), async () => {
      await see(page, "#curve text", "you are here");
      await see(page, "#scenarios .better");
    });
    await see(page, "#scenarios tr", "4 nodes");
    await see(page, "#causes", "evicted");
    await see(page, "#advice li");
  }));

  test("names with HTML are shown as text", () => visit(url("keys"), async (page) => {
    const client = cluster.client();
    const name = `${MARKUP}&db=1#+%20 ü${"long".repeat(10)}`;
    await client.call("SHIELD", "SET", MARKUP);
    await client.set(name, "value", "EX", 3600);
    await during(() => client.get(name), async () => {
      for (const part of ["#rules", "#slow", "#hot-keys"]) await see(page, part, MARKUP);
      await page.getByRole("button", { name }).click();
    });
    await see(page, "#key", `${name} is in database 0`);
    await page.getByRole("link", { name: "Overview" }).click();
    await seeMember(page, "<b>three</b>", "active");
    assert.equal(await page.locator("main img, main b b").count(), 0);
  }));

  test("no view is wider than a phone", () => visit(url("overview"), async (page) => {
    for (const [view, content] of [["Overview", "#members table"], ["Size", "#curve svg"], ["Keys", "#families table"]]) {
      await page.getByRole("link", { name: view }).click();
      await see(page, content);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, view);
    }
  }, { viewport: { width: 360, height: 740 }, colorScheme: "dark" }));

  test("the keyboard is enough, and polling disturbs neither typing nor focus", () => visit(url("overview"), async (page) => {
    await see(page, "#members table");
    for (const key of ["Tab", "Tab", "Tab", "Enter"]) await page.keyboard.press(key);
    await see(page, "#families table");
    await page.keyboard.press("Tab");
    await page.keyboard.type("no such");
    await nextPoll(page, "keys");
    await page.keyboard.type(" key\n");
    await see(page, "#key", "no such key does not exist");

    for (const key of ["Tab", "Tab", "Tab"]) await page.keyboard.press(key);
    await nextPoll(page, "keys");
    assert(await hasFocus(page.getByRole("group", { name: "Families of keys" })));
  }));
});
