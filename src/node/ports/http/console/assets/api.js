// Requests to the node, and the token that they carry. The token lasts until the tab is closed.

/** @typedef {{ ok: true, body: unknown } | { ok: false, status: number, message: string }} Reply */

/** A node needs up to 3 s to give up on its peers. */
const TIMEOUT_MS = 5_000;
const TOKEN_ITEM = "coterie-token";

/** @type {string | null} */
let token = null;
try {
  token = sessionStorage.getItem(TOKEN_ITEM);
} catch {
  // Storage is blocked, so a token lasts until the page is reloaded.
}

/** @type {() => boolean} */
export const hasToken = () => token !== null;

/** @type {(value: string | null) => void} */
export function setToken(value) {
  token = value;
  try {
    if (value === null) sessionStorage.removeItem(TOKEN_ITEM);
    else sessionStorage.setItem(TOKEN_ITEM, value);
  } catch {
    // As above.
  }
}

/**
 * @param {string} path Below /ui/api/.
 * @returns {Promise<Reply>} The status is 0 if there was no answer.
 */
export async function fetchJson(path) {
  if (token !== null && !/^[ -~]+$/.test(token)) return { ok: false, status: 401, message: "a token has only ASCII characters" };
  /** @type {Record<string, string>} */
  const headers = token === null ? {} : { authorization: `Bearer ${token}` };
  try {
    const response = await fetch(`ui/api/${path}`, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) return { ok: true, body: await response.json() };
    // A proxy may answer with a page of its own.
    const isText = response.headers.get("content-type")?.startsWith("text/plain");
    const message = isText ? (await response.text()).trim().slice(0, 600) : `HTTP status ${response.status}`;
    return { ok: false, status: response.status, message };
  } catch {
    return { ok: false, status: 0, message: "the node does not answer" };
  }
}
