// Starts the site, presses its buttons in Chromium, and checks the figures that the page shows.
// Arguments: Chromium, then the site's command line. With SCREENSHOT=file.png it presses all buttons in both modes.
const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const { createInterface } = require("node:readline");
const { chromium } = require("playwright-core");

const [executablePath, program, ...options] = process.argv.slice(2);
const PAGES = 241;
const CONNECTIONS = 20;

async function press(page, name, mode) {
  const button = page.getByRole("button", { name });
  const [response] = await Promise.all([page.waitForResponse("**/incidents"), button.click()]);
  assert(response.ok(), await response.text());
  if (!mode) return;
  const cell = page.locator("tr", { has: button }).locator(`td.${mode}`, { hasText: "queries" });
  const text = await cell.textContent();
  console.log(`${name}, shield ${mode}: ${text}`);
  const [queries, queue, failures] = text.match(/\d+/g).map(Number);
  return { queries, queue, failures };
}

async function checkPurchase(page) {
  await page.getByRole("link", { name: "SQL for beginners" }).click();
  await page.locator("#title", { hasText: "SQL" }).waitFor();
  const before = parseInt(await page.locator("#students").textContent());
  await page.getByRole("button", { name: "Buy" }).click();
  await page.locator("#library", { hasText: "SQL for beginners" }).waitFor();
  await page.locator("#students", { hasText: `${before + 1} students` }).waitFor();
}

async function checkUpdateInPsql(page) {
  execFileSync("psql", ["-c", "UPDATE rondache_courses.courses SET price = 777 WHERE title = 'SQL for beginners'"]);
  for (const part of ["#students", "#catalogue", "#library"]) await page.locator(part, { hasText: "€777" }).waitFor();
}

async function checkIncidents(page) {
  const names = ["Expire everything", "Flash sale", "Kill a node", "Restart the cache"];
  const costs = [];
  for (const name of names) costs.push(await press(page, name, "on"));
  const [expiry, sale] = costs;
  assert(costs.every(({ queue }) => queue <= CONNECTIONS + 1), "only a purchase may wait for a connection");
  assert(expiry.queries >= PAGES - 1 && expiry.queries < 2 * PAGES, "four instances share their loads");
  assert.equal(expiry.failures + sale.failures, 0);

  await press(page, "Shield off");
  assert((await press(page, "Flash sale", "off")).queries > 2 * sale.queries);
  assert((await page.locator("#plot rect.off").count()) > 0);
  if (process.env.SCREENSHOT) {
    for (const name of names.filter((name) => name !== "Flash sale")) await press(page, name, "off");
    await page.screenshot({ path: process.env.SCREENSHOT, fullPage: true });
  }
}

async function main() {
  const browser = await chromium.launch({ executablePath });
  const site = spawn(program, ["--port", "0", ...options], { stdio: ["ignore", "inherit", "pipe"] });
  const ended = once(site, "exit");
  try {
    const url = await new Promise((resolve, reject) => {
      createInterface(site.stderr).on("line", (line) =>
        line.startsWith("Open ") ? resolve(line.slice(5)) : console.error(line));
      ended.then(() => reject(new Error("the site has ended")));
    });
    const page = await browser.newPage();
    page.setDefaultTimeout(150_000);
    await page.goto(url);
    await checkPurchase(page);
    await checkUpdateInPsql(page);
    await checkIncidents(page);
    assert.equal(await page.locator("#problem").textContent(), "");
  } finally {
    site.kill();
    await Promise.all([ended, browser.close()]);
  }
}

main();
