// Requests to /api/v1: single, repeated, or as a stream of events. A hidden page makes no requests.
// Every request has a time limit. A read that fails is repeated, and a change never is.

import { useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { parseExactly } from "./json.js";

// The path is relative, so that a reverse proxy can put the console under any prefix.
const ROOT = "api/v1";
// Each console under the same host name has its own login.
const TOKEN = `woodpecker token ${location.pathname}`;
const AGAIN_MS = 1500;
const ANSWER_MS = 35000; // The member itself gives up after 30 s, and then says why.
const LATE_MS = 8000; // After this long, a page says that it is still waiting.
const SILENCE_MS = 12000; // The member writes to a stream at least every 5 s.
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
// All tabs share one login. If another tab changes it, nothing that the previous user saw may stay here.
addEventListener("storage", ({ key }) => (key === TOKEN || key === null) && location.reload());

export async function login(user, key) {
  const shown = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${key}`)));
  const found = await ask("/login", { method: "POST", headers: { Authorization: `Basic ${shown}` } });
  localStorage.setItem(TOKEN, found.token);
}

export async function logout() {
  try {
    await ask("/logout", { method: "POST", limitMs: LOGOUT_MS });
  } catch (error) {
    // A token that the member no longer knows is logged out already.
    if (error.code !== "login") alert(`This browser is logged out, but its token may stay valid for up to 12 hours: ${error.message}.`);
  }
  localStorage.removeItem(TOKEN);
  location.reload();
}

export const isKnown = () => localStorage.getItem(TOKEN) !== null;

// `code` is the API's, or "away" if the member did not respond, or "too_large" or "refused" from the HTTP server.
export class Refused extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }

  get isPassing() {
    return ["away", "unavailable", "overloaded"].includes(this.code);
  }

  // What a user may not see is reported as missing too.
  get isHidden() {
    return ["not_found", "denied", "login"].includes(this.code);
  }
}

const silentFor = (ms) => new Refused("away", `the member has not responded for ${ms / 1000} s`);

// A browser would resolve the segments . and .., however they are encoded, and so ask for another route.
function checkNames(route) {
  for (const name of route.split("?")[0].split("/").slice(1)) {
    if (name === "") throw new Refused("invalid", "the name is empty or has only spaces: type a name");
    if (name === "." || name === "..") throw new Refused("invalid", `the console cannot use the name '${name}': choose one that begins with a letter or digit`);
  }
}

async function refusalOf(reply) {
  const text = await reply.text();
  const type = reply.headers.get("Content-Type") ?? "";
  const problem = type.startsWith("application/json") && JSON.parse(text).error;
  if (problem?.code) return new Refused(problem.code, problem.message);
  const reason = type.startsWith("text/plain") ? text.trim().slice(0, 300) : "";
  const status = `the server responded with status ${reply.status} ${reply.statusText}`.trim();
  return new Refused(reply.status >= 500 ? "away" : reply.status === 413 ? "too_large" : "refused", reason || status);
}

// Yields the text of a response, as it arrives if it `isStream`. Raises Refused, also after `limitMs` of silence, and AbortError.
async function* textOf(route, { signal, limitMs = ANSWER_MS, isStream = false, ...options } = {}) {
  checkNames(route);
  const token = localStorage.getItem(TOKEN);
  const headers = token ? { Authorization: `Bearer ${token}`, ...options.headers } : options.headers;
  const ending = new AbortController();
  const watch = () => setTimeout(() => ending.abort(), limitMs);
  let timer = watch();
  try {
    const reply = await fetch(ROOT + route, { ...options, headers, signal: AbortSignal.any([ending.signal, signal ?? ending.signal]) });
    if (!reply.ok) throw await refusalOf(reply);
    // Chromium's developer tools can lose a response that is read as a stream.
    if (!isStream) return yield await reply.text();
    const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let part = { value: "" }; !part.done; part = await reader.read()) {
      clearTimeout(timer);
      timer = watch();
      yield part.value;
    }
  } catch (error) {
    signal?.throwIfAborted();
    // The login form shows its own refusals.
    if (error.code === "login" && route !== "/login") gate.turnedAway(error.message);
    if (error instanceof Refused) throw error;
    throw ending.signal.aborted ? silentFor(limitMs) : new Refused("away", "the member does not respond");
  } finally {
    clearTimeout(timer);
  }
}

// Makes a request that changes nothing, such as a read or a preview. `body` is sent as JSON. Raises Refused, AbortError.
export async function ask(route, { body, ...options } = {}) {
  const content = body && { body: JSON.stringify(body), headers: { "Content-Type": "application/json" } };
  let text = "";
  for await (const part of textOf(route, { ...options, ...content })) text += part;
  try {
    return parseExactly(text);
  } catch {
    throw new Refused("away", "the response is incomplete, or it came from a proxy and not from the member");
  }
}

// Makes a change. Raises Refused, whose code is "outcome_unknown" if the change may have been made.
export async function change(route, body) {
  try {
    return await ask(route, { method: "POST", body });
  } catch (error) {
    if (error.code !== "away") throw error;
    throw new Refused("outcome_unknown", `${error.message}, so the outcome is unknown: check it before you try again`);
  }
}

// The state of a button or form: { run, reset, isBusy, isBlocked, found, error }. `<Trouble state=…>` shows its error,
// which also says so while the work is late.
// `run(...)` calls `work(...)`, whose result becomes `found`. It does nothing while `isBlocked`, which holds while the
// work runs, and from a success or an unknown outcome until `reset()`: a double click can be slower than the member.
// Work that `isRepeatable`, such as a preview, blocks only while it runs, and `reset()` discards its pending result.
export function useAction(work, { isRepeatable = false } = {}) {
  // A second click can arrive before the page is rendered again, so the state lives in a ref.
  const state = useRef({});
  const [, render] = useState();
  const set = (next) => render((state.current = next));
  const run = async (...values) => {
    if (state.current.isBlocked) return;
    const running = { isBusy: true, isBlocked: true };
    set(running);
    const late = setTimeout(() => {
      running.error = new Refused("away", `${silentFor(LATE_MS).message}; still waiting`);
      render({});
    }, LATE_MS);
    let result;
    try {
      result = { found: await work(...values), isBlocked: !isRepeatable };
    } catch (error) {
      result = { error, isBlocked: !isRepeatable && error.code === "outcome_unknown" };
    }
    clearTimeout(late);
    if (state.current === running) set(result);
  };
  const reset = () => (isRepeatable || !state.current.isBusy) && set({});
  return { isBusy: false, isBlocked: false, found: null, error: null, ...state.current, run, reset };
}

export const path = (...parts) => "/" + parts.map(encodeURIComponent).join("/");

export function query(values) {
  const given = Object.entries(values).filter(([, value]) => value !== "" && value != null);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

// Calls `step(signal)` while the page is seen. It returns the pause before the next call in ms, or null to stop.
// A step that fails goes to `onError`, which returns the same.
export function useSteps(step, onError, inputs) {
  useEffect(() => {
    let leaving = new AbortController();
    const repeat = async () => {
      leaving.abort();
      const { signal } = (leaving = new AbortController());
      while (!document.hidden && !signal.aborted) {
        const pauseMs = await step(signal).catch((error) => (signal.aborted ? null : onError(error)));
        if (pauseMs === null) return;
        await new Promise((resolve) => setTimeout(resolve, pauseMs));
      }
    };
    repeat();
    document.addEventListener("visibilitychange", repeat);
    return () => {
      document.removeEventListener("visibilitychange", repeat);
      leaving.abort();
    };
  }, inputs);
}

// The newest answer of a route and what went wrong since. It is read every `everyMs`, or with 0 until it succeeds.
// Nothing is read while `route` is null. An answer is dropped once its subject is gone or hidden from the user.
export function usePoll(route, everyMs = 2000, onAnswer = null) {
  const blank = { route, found: null, error: null, at: 0 };
  const [state, setState] = useState(blank);
  const told = useRef(onAnswer);
  told.current = onAnswer;
  const fail = (error) => {
    setState((before) => ({ ...(before.route === route && !error.isHidden ? before : blank), error }));
    return everyMs || (error.isPassing ? AGAIN_MS : null);
  };
  const look = async (signal) => {
    if (route === null) return null;
    const late = setTimeout(() => fail(silentFor(LATE_MS)), LATE_MS);
    const found = await ask(route, { signal }).finally(() => clearTimeout(late));
    signal.throwIfAborted();
    setState({ route, found, error: null, at: Date.now() });
    told.current?.(found);
    return everyMs || null;
  };
  useSteps(look, fail, [route, everyMs]);
  return state.route === route ? state : blank;
}

// Passes on the events of a live route while it is on. Returns { error }, which says why none can arrive.
// Each new connection resumes after the previous event. If it cannot, `onMessages` gets null for the gap.
export function useEvents(route, values, isOn, onMessages) {
  const [error, setError] = useState(null);
  const next = useRef(null); // null before the first connection, and "" if the stream cannot be resumed
  const told = useRef(onMessages);
  told.current = onMessages;
  const fail = (found) => {
    setError(found.isPassing ? new Refused(found.code, `${found.message}; reconnecting`) : found);
    return found.isPassing ? AGAIN_MS : null;
  };
  const follow = async (signal) => {
    if (!isOn) return null;
    let text = "";
    let hasGap = next.current === "";
    for await (const more of textOf(route + query({ ...values, from: next.current || "latest" }), { signal, limitMs: SILENCE_MS, isStream: true })) {
      signal.throwIfAborted();
      if (hasGap) told.current(null);
      hasGap = false;
      next.current ??= "";
      setError(null);
      const parts = (text + more).split("\n\n");
      text = parts.pop();
      for (const part of parts) {
        const [, name, data] = part.match(/^event: (\w+)\ndata: (.*)$/s) ?? [];
        const found = name && parseExactly(data);
        if (name === "end") throw new Refused(found.code, found.message);
        if (!name) continue;
        next.current = found.next;
        if (found.has_gap) told.current(null);
        told.current(found);
      }
    }
    throw new Refused("away", "the member closed the connection");
  };
  useSteps(follow, fail, [route + query(values), isOn]);
  return { error: isOn ? error : null };
}
