// Polls the node, and shows the view that the URL's fragment names.

import { fetchJson, hasToken, setToken } from "./api.js";
import { byId, h, show } from "./dom.js";
import { time } from "./format.js";
import { gossip } from "./gossip.js";
import { History } from "./history.js";
import { explain } from "./key.js";
import { overview } from "./overview.js";
import { badge } from "./parts.js";
import { repair } from "./repair.js";
import { ring } from "./ring.js";
import { top } from "./top.js";

/** @import { Reply } from "./api.js" */
/** @import { Content, State, Top } from "./types" */

const POLL_EVERY_MS = 1_000;
/** Each request makes every node read its largest keys. */
const TOP_EVERY_MS = 3_000;

/** @type {Record<string, (state: State, history: History) => Content>} */
const VIEWS = { "#overview": overview, "#gossip": gossip, "#ring": ring, "#repair": repair, "#top": drawTop };

const links = [...document.querySelectorAll("nav a")];
const pause = byId("pause", HTMLInputElement);
const signIn = byId("sign-in", HTMLFormElement);
const account = byId("account", HTMLButtonElement);
const keyForm = byId("key-form", HTMLFormElement);
const keyText = byId("key-text", HTMLInputElement);
const keySpace = byId("key-space", HTMLSelectElement);
const view = byId("view", HTMLElement);

/** Everything that was learned with the current credentials. */
class Session {
  history = new History();
  /** @type {{ state: State, at: number } | null} */
  latest = null;
  /** Why the last poll failed. @type {{ status: number, message: string } | null} */
  failure = null;
  /** The result of the last key lookup. @type {Element | null} */
  explanation = null;
  lookups = 0;
  /** The last answer for the Top view. @type {Reply | null} */
  top = null;
  isPollingTop = false;
  isPolling = false;
  /** Whether polls were skipped since `latest`, because the tab was in the background. */
  hasSlept = false;
  wantsToken = false;

  /** The node audits each denial, so a denied poll is not repeated. @returns {boolean} */
  get isDenied() {
    return this.failure?.status === 401 || this.failure?.status === 403;
  }
}

let session = new Session();

/** @returns {Promise<void>} */
async function poll() {
  const own = session;
  if (own.isPolling || own.isDenied || pause.checked) return;
  own.isPolling = true;
  const reply = await fetchJson("state");
  if (!reply.ok) {
    own.failure = reply;
    if (own.isDenied) own.latest = null;
  } else if (!pause.checked) {
    own.latest = { state: /** @type {State} */ (reply.body), at: Date.now() };
    own.history.add(own.latest.state, performance.now());
    own.failure = null;
    own.hasSlept = false;
    void pollTop(own);
  }
  // All consoles poll on the full second, so the node wakes up once for all of them.
  setTimeout(() => {
    own.isPolling = false;
    if (!document.hidden) return void poll();
    own.hasSlept = true;
    render();
  }, POLL_EVERY_MS - (Date.now() % POLL_EVERY_MS));
  render();
}

/** Asks only while the Top view is open. @type {(own: Session) => Promise<void>} */
async function pollTop(own) {
  if (location.hash !== "#top") own.top = null;
  if (location.hash !== "#top" || own.isPollingTop) return;
  own.isPollingTop = true;
  const reply = await fetchJson("top");
  if (!pause.checked) own.top = reply;
  setTimeout(() => (own.isPollingTop = false), TOP_EVERY_MS - POLL_EVERY_MS);
  render();
}

/** @returns {Content} */
function drawTop() {
  const reply = session.top;
  if (!reply) return h("p", { class: "muted" }, "Asking the nodes…");
  return reply.ok ? top(/** @type {Top} */ (reply.body)) : h("p", {}, badge("bad", "error"), ` Trying again, because ${reply.message}.`);
}

/** @returns {void} */
function render() {
  const { latest, failure, history, isDenied, explanation, hasSlept, wantsToken } = session;
  const link = links.find((it) => it.getAttribute("href") === location.hash) ?? links[0];
  const draw = VIEWS[link?.getAttribute("href") ?? ""];
  const wasSigningIn = !signIn.hidden;
  // A user without the monitor role may still look keys up.
  signIn.hidden = !(wantsToken || failure?.status === 401 || (isDenied && draw));
  // A permissive node serves anonymous callers too, but counts their requests.
  account.hidden = !(hasToken() || location.protocol === "https:") || failure?.status === 401;
  show(account, hasToken() ? "Sign out" : wantsToken ? "Cancel" : "Sign in");
  keyForm.hidden = Boolean(draw) || !signIn.hidden;
  if (!signIn.hidden && !wasSigningIn) byId("token", HTMLInputElement).focus();
  const isRefused = hasToken() || failure?.status === 403;
  const reason = isRefused ? [badge("bad", "denied"), " ", failure?.message] : "This cluster requires a token.";
  show(byId("sign-in-reason", HTMLElement), isDenied && reason);

  links.forEach((it) => it.setAttribute("aria-current", it === link ? "page" : "false"));
  show(byId("title", HTMLElement), link?.textContent);
  show(byId("source", HTMLElement), latest && `Cluster ${latest.state.cluster}, through ${latest.state.served_by}`);
  const isStale = Boolean(latest && (failure || pause.checked || hasSlept));
  show(byId("notice", HTMLElement), notice());
  view.ariaLive = draw ? "off" : "polite";
  view.classList.toggle("stale", isStale && Boolean(draw));
  show(view, signIn.hidden && (draw ? latest && draw(latest.state, history) : explanation?.cloneNode(true)));
  document.title = `${isStale ? "Stale" : (latest?.state.verdict.replace("_", " ").toUpperCase() ?? "Console")} · ${latest?.state.cluster ?? "Coterie"}`;
}

/** @returns {Content} */
function notice() {
  const { latest, failure, isDenied } = session;
  const age = latest && ` This is the state at ${time(latest.at)}.`;
  if (isDenied) return null;
  if (pause.checked) return [badge("warn", "paused"), age];
  if (failure) return [badge("bad", latest ? "stale" : "error"), age, ` Reconnecting, because ${failure.message}.`];
  return !latest && "Loading…";
}

/** @type {(token: string | null) => void} */
function startSession(token) {
  setToken(token);
  session = new Session();
  pause.checked = false;
  render();
  void poll();
}

signIn.addEventListener("submit", (event) => {
  event.preventDefault();
  const token = byId("token", HTMLInputElement).value.trim();
  signIn.reset();
  startSession(token);
});

keyForm.addEventListener("submit", async (event) => {
  event.preventDefault();
  const own = session;
  const lookup = ++own.lookups;
  own.explanation = h("p", { class: "muted" }, "Asking the nodes…");
  render();
  const sort = keySpace.value === "groups" ? byId("sort-text", HTMLInputElement).value : null;
  const result = await explain(keyText.value, sort, byId("key-encoding", HTMLSelectElement).value === "base64", keySpace.value === "registers");
  if (lookup === own.lookups) own.explanation = h("div", {}, result);
  render();
});

/** @returns {void} */
function showKeyFields() {
  // Only a register can have an empty key.
  keyText.required = keySpace.value !== "registers";
  show(byId("key-label", HTMLElement), keySpace.value === "groups" ? "Group" : "Key");
  byId("sort-field", HTMLElement).hidden = keySpace.value !== "groups";
}

keySpace.addEventListener("change", showKeyFields);
// A browser may restore the choice after a reload.
window.addEventListener("pageshow", showKeyFields);

account.addEventListener("click", () => {
  if (hasToken()) return startSession(null);
  session.wantsToken = !session.wantsToken;
  render();
});
pause.addEventListener("change", () => {
  render();
  void poll();
});
document.addEventListener("visibilitychange", () => void poll());
window.addEventListener("hashchange", render);
render();
void poll();
