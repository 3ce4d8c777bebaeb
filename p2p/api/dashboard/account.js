// The signed-in user: signing in and out, and disabling the controls that the user's role does not allow. The node enforces the rules.

import { keepToken, onTokenNeeded, signIn, token } from "./api.js";
import { ask, toast } from "./dialog.js";
import { attr, h, say } from "./dom.js";
import { exact } from "./format.js";
import { refresh, state } from "./store.js";

const ROLES = ["viewer", "member", "admin"];
const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;
const rules = new WeakMap();

/** Why the user may not use a control, or null. A visitor without a token may try, and is then asked to sign in. */
function whyNot({ role, owner }) {
  const { me } = state;
  if (!me || me.via === "anonymous" || me.role === "admin") return null;
  if (ROLES.indexOf(me.role) < ROLES.indexOf(role)) return `This needs the role ${role}, and you have the role ${me.role}.`;
  if (owner === undefined || owner === me.user) return null;
  return `Only ${owner ? `its owner, ${owner}, or ` : ""}an admin may do this.`;
}

/** Disables a button unless the user has `role` and, if `owner` is given, is that user or an admin. It stays focusable, and a click shows the
 * reason. */
export function needs(button, role, owner) {
  rules.set(button, { role, owner });
  const why = whyNot({ role, owner });
  attr(button, "aria-disabled", why && "true");
  attr(button, "title", why);
  return attr(button, "data-role", role);
}

/** A note for the confirmation of a bulk action. */
export function whoseJobs() {
  return state.me?.role === "member" ? " This applies only to your own jobs." : "";
}

async function askToken(why) {
  const isExposed = location.protocol === "http:" && !LOOPBACK.test(location.hostname);
  const told = await ask({
    title: "Sign in",
    text: why,
    note: isExposed && h("p", { class: "note warn", role: "alert" }, `This connection is not encrypted. Anyone on the network path to ${location.host} can read your token. Use HTTPS, or an ssh tunnel.`),
    fields: [{ name: "token", label: "Token", type: "password", hint: "Your own token, or the cluster's. It stays in this tab until you close it.", required: true }],
    confirm: "Sign in",
    tied: false,
  });
  if (told && /[^ -~]/.test(told.token)) return askToken("A token has only printable ASCII characters."); // it could not be sent in a header
  if (told) keepToken(told.token);
  state.me = null;
  refresh();
  return Boolean(told);
}

async function signOut() {
  const { user, role, via, expires_at: expiry } = state.me ?? {};
  const who = via === "token" ? `You are ${user}, with the role ${role}.` : via === "cluster" ? "You are using the cluster's token." : "This tab has a token.";
  if (!(await ask({ title: "Signed in", text: `${who}${expiry ? ` Your token expires at ${exact(expiry)}.` : ""}`, confirm: "Sign out", tied: false }))) return;
  keepToken(null);
  location.reload(); // removes everything that was read with the token
}

/** Takes the key from a link that `p2pctl cluster dashboard` printed. Real tokens are not accepted here, because a browser keeps URLs in its history. */
function useLink() {
  const key = /^#(relay_\w+)$/.exec(location.hash)?.[1];
  if (!key) return false;
  keepToken(key);
  history.replaceState(null, "", location.pathname);
  return true;
}

/** Sets up the header's button, and returns the function that redraws everything that depends on the user. */
export function keepAccount(button) {
  let drawn;
  useLink();
  window.addEventListener("hashchange", () => useLink() && location.reload());
  onTokenNeeded(askToken);
  button.addEventListener("click", () => (token() === null ? signIn("If the cluster has a token, you need one to see or change jobs.") : signOut()));
  document.addEventListener("click", explain, { capture: true });
  return () => {
    const { me } = state;
    const isLocal = me?.via === "local";
    const name = me?.via === "cluster" ? "cluster token" : me?.user;
    say(button, token() === null ? (isLocal ? "Token" : "Sign in") : name && !isLocal ? `${name} · ${me.role}` : "Token ✓");
    if (me === drawn) return;
    drawn = me;
    if (me) document.body.classList.toggle("team", !isLocal);
    for (const control of document.querySelectorAll("[data-role]")) needs(control, rules.get(control).role, rules.get(control).owner);
  };
}

function explain(event) {
  const button = event.target.closest?.("[data-role][aria-disabled]");
  if (!button) return;
  event.stopPropagation();
  toast(button.title, { bad: true });
}
