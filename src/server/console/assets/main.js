// Polls the node, handles the login, and says when the page no longer shows the present.

import { duration, present, time } from "./format.js";
import { PANELS, health } from "./panels.js";
import { patchChildren } from "./patch.js";

const POLL_MS = 2000;
const TIMEOUT_MS = 8000;
const TOKEN = "kvorum-token";

const byId = (id) => document.getElementById(id);
const main = document.querySelector("main");
const form = byId("login");

/** The state on the page, and when it arrived. */
let shown = null;
/** Counts polls, so that the answer to one from before a login or logout is dropped. */
let polls = 0;
/** Whether the node has served the page without a login. */
let isOpen = false;
let timer;
/** What is under the mouse, or was last tapped: its section, its `data-cell` if any, and the distance from the chart's left edge. */
let pointer = null;

async function request(path, options) {
  try {
    const response = await fetch(`api/${path}`, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return { code: response.status, body: await response.json() };
  } catch {
    return { code: 0, body: { error: "The node does not answer." } };
  }
}

function notify(text) {
  byId("notice").textContent = text;
  byId("notice").hidden = !text;
  main.classList.toggle("stale", Boolean(text));
}

function draw(state, ids = Object.keys(PANELS)) {
  for (const id of ids) {
    const section = byId(id);
    const width = section.clientWidth - 2 * parseFloat(getComputedStyle(section).paddingLeft);
    const content = PANELS[id](state, { width, pointer: pointer?.id === id ? pointer : null });
    section.hidden = !content;
    patchChildren(section, present(content || []));
  }
}

function point({ target, clientX }) {
  const [area, before] = [target.closest("svg, .cells"), pointer];
  pointer = area && { id: area.closest("section").id, cell: target.dataset.cell, x: clientX - area.getBoundingClientRect().left };
  if (shown) draw(shown.state, new Set(present([before?.id, pointer?.id])));
}

function show(state) {
  shown = { state, atMs: Date.now() };
  main.hidden = byId("session").hidden = false;
  notify("");
  document.title = `${health(state)[0]} · kvorum`;
  const write = (id, ...texts) => patchChildren(byId(id), texts.map((text) => new Text(text)));
  write("about", `${state.about.version} · ${location.host} · updated `, time(shown.atMs));
  write("user", state.about.user);
  write("session", sessionStorage.getItem(TOKEN) ? "Log out" : "Log in");
  draw(state);
}

function markStale(why) {
  const age = shown && ` This is its state of ${time(shown.atMs)}, ${duration(Date.now() - shown.atMs)} ago.`;
  document.title = "No data · kvorum";
  notify(why + (age ?? ""));
}

function clear() {
  shown = null;
  main.hidden = byId("session").hidden = true;
  document.title = "kvorum";
  for (const id of [...Object.keys(PANELS), "about", "user"]) byId(id).replaceChildren();
}

function askForLogin(why) {
  polls++;
  clearTimeout(timer);
  clear();
  notify("");
  form.hidden = false;
  byId("login-error").textContent = why;
  byId("cancel").hidden = !isOpen;
  byId("login-plain").hidden = isSecureContext;
  form.elements.password.focus();
}

async function poll() {
  clearTimeout(timer);
  const [number, token] = [++polls, sessionStorage.getItem(TOKEN)];
  // The tab was hidden, or the machine asleep.
  if (shown && Date.now() - shown.atMs > TIMEOUT_MS && byId("notice").hidden) markStale("Asking the node again.");
  const { code, body } = await request("state", { headers: token ? { Authorization: `Bearer ${token}` } : {} });
  if (number !== polls) return;
  if (!token && code) isOpen = code === 200;
  if (code === 401) {
    sessionStorage.removeItem(TOKEN);
    return askForLogin(token ? body.error : "");
  }
  if (!document.hidden) timer = setTimeout(poll, POLL_MS);
  if (code === 403) clear();
  if (code === 200) show(body);
  else markStale(body.error);
  // A hidden tab is not updated, so its title must not claim a verdict.
  if (document.hidden) document.title = "kvorum";
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const login = JSON.stringify(Object.fromEntries(new FormData(form)));
  const { code, body } = await request("login", { method: "POST", headers: { "Content-Type": "application/json" }, body: login });
  form.elements.password.value = "";
  if (code !== 200) return askForLogin(body.error);
  sessionStorage.setItem(TOKEN, body.token);
  form.hidden = true;
  poll();
});

byId("cancel").addEventListener("click", () => {
  form.hidden = true;
  poll();
});

byId("session").addEventListener("click", () => {
  if (!sessionStorage.getItem(TOKEN)) return askForLogin("");
  sessionStorage.removeItem(TOKEN);
  clear();
  poll();
});

document.addEventListener("visibilitychange", () => document.hidden || !form.hidden || poll());
for (const name of ["pointermove", "pointerdown"]) document.documentElement.addEventListener(name, point);
document.documentElement.addEventListener("pointerleave", (event) => event.pointerType === "mouse" && point(event));
addEventListener("resize", () => shown && draw(shown.state));
poll();
