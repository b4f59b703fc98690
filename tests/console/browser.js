// A page in Chromium that fails its test on any script error or policy violation.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

export const VIEWS = ["Overview", "Gossip", "Ring", "Repair", "Top", "Key"];

/** Opens a page that closes with the test `t`. Call `finish` on it as the test's last step. */
export async function openPage(t, options = {}) {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium",
    args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1200, height: 640 }, locale: "en-GB", ...options });
  page.setDefaultTimeout(60_000);
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("dialog", (dialog) => errors.push(`a dialog opened: ${dialog.message()}`));
  page.on("request", (request) => request.url().includes("://127.0.0.1:") || errors.push(`it loaded ${request.url()}`));
  page.on("console", (message) => {
    // The browser reports each request to a dead node, and each denial.
    const isExpected = message.location().url.includes("/ui/api/") && message.text().startsWith("Failed to load resource");
    if (message.type() === "error" && !isExpected) errors.push(message.text());
  });

  /** Waits until an element has this text. */
  const sees = async (selector, text) => {
    try {
      await page.locator(selector).filter({ hasText: text }).first().waitFor();
    } catch (cause) {
      throw new Error(`no ${selector} with ${text} in:\n${await page.innerText("body")}\n${errors.join("\n")}`, { cause });
    }
  };
  const go = async (view) => {
    await page.getByRole("link", { name: view }).click();
    await sees("[aria-current=page]", view);
  };
  const screenshot = (name) => page.screenshot({ path: `target/console/${name}.png`, fullPage: true });
  return {
    page,
    sees,
    go,
    screenshot,
    async explain(key, encoding = "text", space = "ordinary", sort = "") {
      await go("Key");
      await page.selectOption("#key-space", space);
      await page.selectOption("#key-encoding", encoding);
      if (space === "groups") await page.fill("#sort-text", sort);
      await page.fill("#key-text", key);
      await page.keyboard.press("Enter");
      await sees("#view :is(.verdict, .failure)", /./);
      return page.innerText("#view");
    },
    /** Visits every view, checks that it fits the window, and takes a screenshot. */
    async tour(name) {
      for (const view of VIEWS) {
        await go(view);
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${view} is too wide`);
        assert.doesNotMatch(await page.innerText("main"), /undefined|NaN|\[object|Infinity/);
        await screenshot(`${name}-${view.toLowerCase()}`);
      }
    },
    finish: () => assert.deepEqual(errors, []),
  };
}
