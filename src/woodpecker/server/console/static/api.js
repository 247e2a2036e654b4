// Requests to /api/v1: single, repeated, or as a stream of events. A hidden page makes no requests.

import { useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { parseExactly } from "./json.js";

// The path is relative, so that a reverse proxy can put the console under any prefix.
const ROOT = "api/v1";
// Each console under the same host name has its own login.
const TOKEN = `woodpecker token ${location.pathname}`;
const AGAIN_MS = 1500;
const LOGOUT_MS = 10000;

// Called with a message when the user has to log in.
export const gate = { turnedAway: () => {} };

// `woodpecker ui` prints a link that ends with #key=...
function takeKey() {
  const given = location.hash.match(/^#key=(\w+)$/);
  if (!given) return false;
  localStorage.setItem(TOKEN, given[1]);
  history.replaceState(null, "", "#/");
  return true;
}

takeKey();
addEventListener("hashchange", () => takeKey() && location.reload());

export async function login(user, key) {
  const shown = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${key}`)));
  const found = await ask("/login", { method: "POST", headers: { Authorization: `Basic ${shown}` } });
  localStorage.setItem(TOKEN, found.token);
}

export async function logout() {
  try {
    await send("/logout", { method: "POST", signal: AbortSignal.timeout(LOGOUT_MS) });
  } catch (error) {
    // A token that the member no longer knows is logged out already.
    if (error.code !== "login") alert(`This browser is logged out, but its token may stay valid for up to 12 hours: ${error.message}.`);
  }
  localStorage.removeItem(TOKEN);
  location.reload();
}

export const isKnown = () => localStorage.getItem(TOKEN) !== null;

// Raises Refused, AbortError.
async function send(path, options = {}) {
  const token = localStorage.getItem(TOKEN);
  const headers = token ? { Authorization: `Bearer ${token}`, ...options.headers } : options.headers;
  let reply;
  try {
    reply = await fetch(ROOT + path, { ...options, headers });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Refused("away", "the member does not respond");
  }
  if (reply.ok) return reply;
  const found = await reply.json().catch(() => null);
  const problem = found?.error ?? { code: "away", message: `the server responded with status ${reply.status}` };
  if (problem.code === "login") gate.turnedAway(problem.message);
  throw new Refused(problem.code, problem.message);
}

export class Refused extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

export const ask = async (path, options) => parseExactly(await (await send(path, options)).text());

export const path = (...parts) => "/" + parts.map(encodeURIComponent).join("/");

export function query(values) {
  const given = Object.entries(values).filter(([, value]) => value !== "" && value != null);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

// The newest answer of a route and what went wrong last; asked every `everyMs` while the page is seen.
export function usePoll(route, everyMs = 2000, onAnswer = null) {
  const [state, setState] = useState({ route, found: null, error: null, at: 0 });
  const told = useRef(onAnswer);
  told.current = onAnswer;
  useEffect(() => {
    let timer = 0;
    let leaving = new AbortController();
    const look = async () => {
      clearTimeout(timer);
      if (document.hidden) return;
      try {
        const found = await ask(route, { signal: leaving.signal });
        told.current?.(found);
        setState({ route, found, error: null, at: Date.now() });
      } catch (error) {
        if (error.name === "AbortError") return;
        setState((before) => ({
          ...(before.route === route ? before : { found: null, at: 0 }),
          route,
          error,
        }));
      }
      if (everyMs) timer = setTimeout(look, everyMs);
    };
    look();
    document.addEventListener("visibilitychange", look);
    return () => {
      document.removeEventListener("visibilitychange", look);
      clearTimeout(timer);
      leaving.abort();
    };
  }, [route, everyMs]);
  return state.route === route ? state : { route, found: null, error: null, at: 0 };
}

// The events of a live route: [name, data].
async function* eventsOf(route, signal) {
  const reply = await send(route, { signal });
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (text + value).split("\n\n");
    text = parts.pop();
    for (const part of parts) {
      const [, name, data] = part.match(/^event: (\w+)\ndata: (.*)$/) ?? [];
      if (name) yield [name, parseExactly(data)];
    }
  }
}

// Events of a live route while it is on and the page is seen; returns why nothing comes, if so.
export function useEvents(route, isOn, onMessages) {
  const [trouble, setTrouble] = useState("");
  const told = useRef(onMessages);
  told.current = onMessages;
  useEffect(() => {
    let leaving = new AbortController();
    const follow = async () => {
      leaving.abort();
      const { signal } = (leaving = new AbortController());
      while (isOn && !document.hidden && !signal.aborted) {
        try {
          for await (const [name, found] of eventsOf(route, signal)) {
            if (signal.aborted) return;
            setTrouble(name === "end" ? found.message : "");
            if (name === "end") return;
            told.current(found);
          }
        } catch (error) {
          if (signal.aborted) return;
          setTrouble(`${error.message}; reconnecting`);
        }
        await new Promise((resolve) => setTimeout(resolve, AGAIN_MS));
      }
    };
    follow();
    document.addEventListener("visibilitychange", follow);
    return () => {
      document.removeEventListener("visibilitychange", follow);
      leaving.abort();
    };
  }, [route, isOn]);
  return trouble;
}
