// HTTP requests to the node. The token is kept in this tab's sessionStorage, and is only sent to this node, in a header.

const TOKEN = "p2p-token";
const PATIENCE_MS = 12_000;
let askForToken = null; // set by app.js: async (why) => whether a token was entered
let asking = null;
let declined = false; // the user dismissed the prompt, so only their own actions prompt again

/** A failed request. `status` is 0 if there was no response. */
export class Problem extends Error {
  constructor(status, detail, body = {}) {
    super(detail);
    this.status = status;
    this.field = typeof body.field === "string" && !body.field.startsWith("(") && status !== 401 && status !== 403 ? body.field : null;
    this.reason = body.reason ?? null;
  }

  get sentence() {
    return this.field ? `${this.field}: ${this.message}` : this.message;
  }

  /** Whether the request may have been executed: after a 504, no response, or a truncated success response. */
  get unknown() {
    return this.status === 0 || this.status === 504 || this.status < 300;
  }
}

export function onTokenNeeded(ask) {
  askForToken = ask;
}

export function token() {
  try {
    return sessionStorage.getItem(TOKEN);
  } catch {
    return null;
  }
}

export function keepToken(text) {
  declined = false;
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.removeItem(TOKEN);
}

/** GET, returning {body, headers, seconds}. `asks` allows a prompt for the token, by default unless one was dismissed. Throws Problem. */
export async function get(path, { signal, patience, asks } = {}) {
  return json(await ask("GET", path, { signal, patience, asks }));
}

/** POST, returning the response body. `keyed` adds an idempotency key. Throws Problem. */
export async function post(path, body = {}, { keyed = false } = {}) {
  const headers = { "Content-Type": "application/json" };
  if (keyed) headers["Idempotency-Key"] = key();
  return (await json(await ask("POST", path, { headers, body: JSON.stringify(body), patience: 30_000 }))).body;
}

/** DELETE, returning the response body. Throws Problem. */
export async function remove(path) {
  const headers = { "Content-Type": "application/json" };
  return (await json(await ask("DELETE", path, { headers, body: "{}", patience: 30_000 }))).body;
}

/** GET of a stream, returning the Response. The caller's signal aborts it. Throws Problem. */
export function open(path, { headers = {}, signal, asks } = {}) {
  return ask("GET", path, { headers, signal, asks, endless: true });
}

async function ask(method, path, { headers = {}, body, signal, patience = PATIENCE_MS, endless = false, asks } = {}) {
  for (;;) {
    const used = token();
    const response = await once(method, path, { headers: withToken(headers, used), body, signal, patience, endless });
    if (response.ok) return response;
    const problem = await told(response);
    if (response.status !== 401) throw problem;
    if (token() !== used) continue; // another request has changed it meanwhile
    if (used) keepToken(null); // it is wrong, expired or revoked, and a node delays addresses that repeat such tokens
    else if (!(asks ?? (method !== "GET" || !declined))) throw problem;
    if (!(await signIn(used ? `That token was rejected: ${problem.message}.` : "This needs a token."))) throw problem;
  }
}

/** Prompts for a token, unless the prompt is open already. Returns whether the user entered one. */
export async function signIn(why) {
  asking ??= askForToken(why).finally(() => (asking = null));
  declined = !(await asking);
  return !declined;
}

function withToken(headers, used) {
  return used ? { ...headers, Authorization: `Bearer ${used}` } : headers;
}

async function once(method, path, { headers, body, signal, patience, endless }) {
  const late = new AbortController();
  const timer = setTimeout(() => late.abort(), patience);
  const stop = () => late.abort();
  signal?.addEventListener("abort", stop);
  if (signal?.aborted) stop(); // aborted during the token prompt; the event does not fire again
  const began = performance.now();
  try {
    const response = await fetch(path, { method, headers, body, signal: late.signal, cache: "no-store", credentials: "omit", redirect: "error" });
    response.began = began;
    if (!endless && response.ok) response.whole = await response.text(); // the timeout covers the body too
    return response;
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(0, late.signal.aborted ? `no response within ${patience / 1000} s` : "the node is unreachable");
  } finally {
    clearTimeout(timer);
    if (!endless) signal?.removeEventListener("abort", stop);
  }
}

async function told(response) {
  let body = {};
  try {
    body = await response.json();
  } catch {
    // The body is truncated or is not a problem document, so use the status line.
  }
  return new Problem(response.status, body.detail || `${response.status} ${response.statusText}`, body);
}

async function json(response) {
  try {
    const body = JSON.parse(response.whole);
    return { body, headers: response.headers, seconds: (performance.now() - response.began) / 1000 };
  } catch {
    throw new Problem(response.status, "the response is not JSON");
  }
}

// crypto.randomUUID needs a secure context, which http://10.0.0.7:8770 is not.
function key() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
