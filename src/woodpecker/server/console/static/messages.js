// Messages of a channel: the newest, from a place on, or live.

import { html, useEffect, useState } from "./vendor/htm-preact.js";
import { ask, path, query, useEvents, usePoll } from "./api.js";
import { indented } from "./json.js";
import { RedriveHints, letterOf } from "./letters.js";
import { State, Text, Trouble } from "./parts.js";
import { Send } from "./send.js";
import { ZONE, bytes, count, fromBase64, hex, numbered, time, visible, withZone } from "./text.js";

const SHOWN = 100; // rows; the live tail drops older ones
const RATE_MS = 3000;
const WHOLE_BYTES = 1 << 20;
const LINE = 240; // characters of a payload in its row
const FORMS = ["text", "JSON", "hex"];

// `mode` is stored, live or paused. Paused keeps the messages of the live tail on the page.
export function MessagesPart({ name, found }) {
  const partitions = found.channel.partitions;
  const [wanted, setWanted] = useState({ from: "", before: "", key: "", text: "", type: "", partition: "" });
  const [round, setRound] = useState(0); // a new round reads again, even if the form is unchanged
  const [mode, setMode] = useState("stored");
  const [form, setForm] = useState("text");
  const apply = (fields, next) => {
    const { from, key, text, type, partition = "" } = Object.fromEntries(new FormData(fields));
    setMode(next);
    setWanted({ from: withZone(from), key, text, type, partition, before: "" });
    if (next === "stored" || mode === "stored") setRound(round + 1);
  };
  const isAll = partitions > 1 && wanted.partition === "";
  const isSearch = wanted.text || (isAll && (wanted.key || wanted.type || wanted.from));
  const shared = { key: round, name, wanted, form, isAll, partitions };
  return html`<section aria-label="Messages">
    <div class="tools">
      <form class="tools filter" onSubmit=${(event) => (event.preventDefault(), apply(event.target, "stored"))}>
        <label>From <input name="from" placeholder="any time" list="places" /></label>
        <datalist id="places">
          <option value="earliest">the oldest message</option>
          <option value="10m">ten minutes ago</option>
          <option value="1h">an hour ago</option>
        </datalist>
        <label>Key <input name="key" placeholder="any" /></label>
        <label>Payload contains <input name="text" placeholder="anything" /></label>
        <label>Type <input name="type" placeholder="any" /></label>
        ${partitions > 1 &&
        html`<label>Partition <input name="partition" type="number" min="0" max=${partitions - 1} placeholder="all" /></label>`}
        <button>Search</button>
        <button type="button" class="main" onClick=${(event) => apply(event.target.form, mode === "live" ? "paused" : "live")}>
          ${mode === "live" ? "Pause" : mode === "paused" ? "Resume" : "Live"}
        </button>
      </form>
      ${found.may_change && !found.channel.mirror_of && html`<${Send} name=${name} partitions=${partitions} onSent=${() => mode === "stored" && setRound((last) => last + 1)} />`}
      <fieldset>
        <legend>Show as</legend>
        ${FORMS.map(
          (each) => html`<label>
            <input type="radio" name="form" checked=${form === each} onChange=${() => setForm(each)} />${each}
          </label>`,
        )}
      </fieldset>
    </div>
    ${mode !== "stored"
      ? html`<${Live} ...${shared} isOn=${mode === "live"} onLeave=${() => setMode("stored")} />`
      : isSearch
        ? html`<${Search} ...${shared} />`
        : html`<${Stored} ...${shared} onPage=${setWanted} />`}
  </section>`;
}

// Repeats bounded requests until a page is full, the search has reached the end, or the user stops it.
function useSearch(route, wanted) {
  const [state, setState] = useState({ next: wanted.from || "earliest", messages: [], searched: 0, held: [], isOn: true });
  useEffect(() => {
    if (!state.isOn) return undefined;
    const leaving = new AbortController();
    const limit = SHOWN - state.messages.length;
    ask(route + query({ ...wanted, from: state.next, limit }), { signal: leaving.signal }).then(
      (page) => setState({
        next: page.next,
        messages: [...state.messages, ...page.messages],
        searched: state.searched + page.searched,
        held: [...state.held, ...page.open_transactions],
        undecoded: page.decode_error || state.undecoded,
        quota: page.quota_notice,
        isEnd: page.is_end,
        isOn: !page.is_end && page.messages.length < limit,
      }),
      (error) => error.name !== "AbortError" && setState({ ...state, isOn: false, error }),
    );
    return () => leaving.abort();
  }, [state]);
  const resume = () =>
    setState({ ...state, messages: state.messages.length < SHOWN ? state.messages : [], isOn: true, error: null });
  return [state, () => setState({ ...state, isOn: false }), resume];
}

function Search({ name, wanted, form, isAll, partitions }) {
  const [state, stop, resume] = useSearch(path("channels", name, "messages"), { ...wanted, all_partitions: isAll || "" });
  const at = isAll && state.next.includes("/") ? ` in partition ${parseInt(state.next, 10)}` : "";
  const whole = isAll ? `all ${count(partitions)} partitions` : "the partition";
  const status = state.isEnd ? `Reached the end of ${whole}` : state.isOn ? `Searching${at} …` : `Paused${at}, before the end`;
  return html`
    <p class="live" role="status">
      <${State} kind=${state.isEnd ? "good" : "notice"}>${status}<//>
      <span>${numbered(state.searched, "message")} searched, ${count(state.messages.length)} shown</span>
      ${!state.isEnd && html`<button type="button" class="quiet" onClick=${state.isOn ? stop : resume}>
        ${state.isOn ? "Stop" : "Continue"}
      </button>`}
      ${state.held.length > 0 &&
      html`<span>An open transaction hides newer messages in these partitions: ${state.held.join(", ")}</span>`}
    </p>
    <${Trouble} state=${state} />
    <${Rows}
      undecoded=${state.undecoded}
      quota=${state.quota}
      name=${name}
      messages=${[...state.messages].sort((one, other) => one.tick - other.tick)}
      form=${form}
      empty=${state.isEnd ? "No message matches." : "No match so far."}
    />
  `;
}

function Live({ name, wanted, isOn, form, onLeave }) {
  const [live, setLive] = useState({ messages: [], count: 0, leftOut: 0, recent: [] });
  const add = (event) => {
    const now = Date.now();
    setLive((before) => ({
      messages: [...event.messages.reverse(), ...before.messages].slice(0, SHOWN),
      count: before.count + event.count,
      leftOut: before.leftOut + event.left_out,
      recent: [...before.recent, [now, event.count]].filter(([at]) => at > now - RATE_MS),
    }));
  };
  const { key, text, type, partition } = wanted;
  const stream = useEvents(`${path("channels", name, "tail")}${query({ key, text, type, partition })}`, isOn, add);
  const rate = live.recent.reduce((sum, [, found]) => sum + found, 0) / (RATE_MS / 1000);
  return html`
    <p class="live">
      <${State} kind=${isOn ? "good" : "plain"}>${isOn ? "Live" : "Paused"}<//>
      <span>${numbered(live.count, "message")} received${isOn && `, ${count(rate)}/s`}</span>
      ${live.leftOut > 0 && html`<span>${count(live.leftOut)} skipped to keep up</span>`}
      ${!isOn && html`<button type="button" class="quiet" onClick=${onLeave}>Back to stored messages</button>`}
    </p>
    <${Trouble} state=${stream} />
    <${Rows} name=${name} messages=${live.messages} form=${form} empty="Waiting for new messages …" />
  `;
}

function Stored({ name, wanted, form, isAll, partitions, onPage }) {
  const asked = { ...wanted, all_partitions: isAll || "", limit: SHOWN };
  const state = usePoll(path("channels", name, "messages") + query(asked), 0);
  const found = state.found;
  if (!found) return state.error ? html`<${Trouble} state=${state} />` : html`<p class="empty">Loading …</p>`;
  const isNewest = !wanted.from; // then the newest stands above, as in the live tail
  const messages = isNewest ? [...found.messages].reverse() : found.messages;
  const isShort = found.messages.length < SHOWN && (isNewest ? found.older : !found.is_end);
  const unread = found.unread_partitions.length;
  const covered = unread ? `the ${count(partitions - unread)} of ${count(partitions)} partitions that were read in time` : "each partition";
  return html`
    ${isAll && html`<p class="lead">These are the newest messages of ${covered}. To see more, search or choose a partition.</p>`}
    ${isShort && html`<p role="status">There may be more messages. Continue with “${isNewest ? "Older" : "Newer"}”.</p>`}
    <${Rows} name=${name} messages=${messages} undecoded=${found.decode_error} quota=${found.quota_notice} form=${form} empty="No messages." />
    <div class="pages">
      ${found.older &&
      html`<button type="button" onClick=${() => onPage({ ...wanted, from: "", before: found.older })}>
        Older
      </button>`}
      ${!found.is_end && found.next &&
      html`<button type="button" onClick=${() => onPage({ ...wanted, from: found.next, before: "" })}>
        Newer
      </button>`}
    </div>
  `;
}

// Each partition has a copy of a barrier, which replicas apply once. Only the first copy gets a row.
function withBarriersOnce(messages) {
  const seen = new Set();
  return messages.filter(({ broadcast }) => !broadcast?.is_barrier || (!seen.has(broadcast.id) && seen.add(broadcast.id)));
}

function broadcastText({ id, key, is_barrier: isBarrier, partitions }) {
  const named = key === null ? String(id) : `${id} (key ${key})`;
  if (!isBarrier) return `Broadcast ${named}`;
  return `Barrier ${named} across ${numbered(partitions.length, "partition")}, which a replica applies once`;
}

function Rows({ name, messages, form, empty, undecoded, quota }) {
  const reason = undecoded || messages.find((message) => message.decode_error)?.decode_error;
  const warning = html`
    ${quota && html`<p class="trouble" role="alert"><${Text} value=${quota} /></p>`}
    ${reason && html`<p class="trouble" role="alert">At least one message could not be decoded: <${Text} value=${reason} /></p>`}
  `;
  if (!messages.length) return html`${warning}<p class="empty">${empty}</p>`;
  return html`${warning}<${RedriveHints} name=${name} messages=${messages} /><div class="messages">
    <div class="row head" aria-hidden="true">
      <span>Partition</span><span>Offset</span><span>Time (${ZONE})</span><span>Key</span><span>Type</span><span>Size</span><span>Payload</span>
    </div>
    <ol>
      ${withBarriersOnce(messages).map(
        (message) => html`<li key=${`${message.partition ?? 0} ${message.place || message.tick}`}>
          <${Row} name=${name} message=${message} form=${form} />
        </li>`,
      )}
    </ol>
  </div>`;
}

const dataOf = (message) =>
  message.payload_base64 === undefined
    ? new TextEncoder().encode(message.payload)
    : fromBase64(message.payload_base64);

// This is undefined if the payload is to be shown as bytes.
const textOf = (message, form) => (form === "hex" ? undefined : (message.decoded_payload ?? message.payload));

function payloadText(message, form) {
  const text = textOf(message, form);
  if (text === undefined) return hex(dataOf(message));
  return visible(form === "JSON" ? indented(text) : text);
}

function lineOf(message, form) {
  const text = textOf(message, form);
  if (text === undefined) {
    const data = dataOf(message).slice(0, 48);
    return [...data].map((value) => value.toString(16).padStart(2, "0")).join(" ");
  }
  return visible(text.slice(0, LINE).replace(/\s+/g, " "));
}

function Row({ name, message, form }) {
  const [isOpen, setOpen] = useState(false);
  const key = message.decoded_key ?? message.key_base64 ?? message.key;
  const letter = letterOf(message);
  return html`<details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
    <summary class="row">
      <span>${message.partition ?? 0}</span>
      <span>${message.offset ?? "–"}</span>
      <span>${time(message.tick / 1000, { exact: true })}</span>
      <span>${key && html`<${Text} value=${key} />`}</span>
      <span>${message.type && html`<${Text} value=${message.type} />`}</span>
      <span>${bytes(message.size_bytes)}</span>
      <span class="payload"><bdi>${lineOf(message, form)}</bdi></span>
      ${message.broadcast && html`<span class="reason"><${Text} value=${broadcastText(message.broadcast)} /></span>`}
      ${letter && html`<span class="reason">Failed in <${Text} value=${letter.queue} />: <${Text} value=${letter.reason.replace(/\s+/g, " ")} /></span>`}
    </summary>
    ${isOpen && html`<${Whole} name=${name} message=${message} form=${form} />`}
  </details>`;
}

function Whole({ name, message, form }) {
  const [whole, setWhole] = useState(message);
  const [trouble, setTrouble] = useState("");
  const schema = whole.schema_id ? [["schema", whole.decode_error ?? String(whole.schema_id)]] : [];
  const properties = [["seq", message.place || "none"], ...schema, ...(whole.properties ?? whole.properties_base64 ?? [])];
  const isCut = dataOf(whole).length < whole.size_bytes || new TextEncoder().encode(whole.decoded_payload).length < whole.decoded_bytes;
  const read = async () => {
    try {
      const { place: from, partition = 0 } = message;
      const wanted = { from, partition, limit: 1, payload_bytes: WHOLE_BYTES };
      const found = await ask(`${path("channels", name, "messages")}${query(wanted)}`);
      setWhole(found.messages[0] ?? whole);
    } catch (error) {
      setTrouble(error.message);
    }
  };
  return html`<div class="whole">
    <dl class="facts">
      ${properties.map(
        ([key, value]) => html`<div>
          <dt><${Text} value=${key} /></dt>
          <dd><${Text} value=${value} /></dd>
        </div>`,
      )}
    </dl>
    <pre tabindex="0" aria-label="Payload"><bdi>${payloadText(whole, form)}</bdi></pre>
    ${isCut &&
    message.place &&
    whole === message &&
    html`<button type="button" onClick=${read}>Load more of this ${bytes(whole.size_bytes)} payload</button>`}
    ${trouble && html`<p class="trouble" role="alert"><${Text} value=${trouble} /></p>`}
  </div>`;
}
