// Messages of a channel: the newest, from a place on, or live.

import { html, useEffect, useState } from "./vendor/htm-preact.js";
import { Refused, ask, path, query, useAction, useEvents, usePoll } from "./api.js";
import { indented } from "./json.js";
import { RedriveHints, SentBack, letterOf, useSentBack } from "./letters.js";
import { State, Text, Trouble, channelLink } from "./parts.js";
import { forgetAll, useRemembered } from "./remembered.js";
import { useKept } from "./removal.js";
import { useSearch } from "./search.js";
import { Send } from "./send.js";
import { ZONE, bytes, count, hex, moment, numbered, time, withZone } from "./text.js";
import { BinaryMark, TYPED_VALUE, Value, bytesOf, parameterOf, propertiesOf, typedOf, valueOf, widthOf } from "./values.js";

const SHOWN = 100; // rows; the live tail drops older ones
const RATE_MS = 3000;
const WHOLE_BYTES = 1 << 20;
const LINE = 240; // characters of a payload in its row
const FORMS = ["text", "JSON", "hex"];
const FILTERS = ["from", "key", "text", "type", "partition"];

const filtersOf = (fields) => Object.fromEntries(FILTERS.map((name) => [name, fields.get(name) ?? ""]));

// Starts afresh if a link or the back button changes the filters, or if another channel takes the name.
export function MessagesPart({ name, found, isShrinking }) {
  const [visit, setVisit] = useState(0);
  useEffect(() => {
    const move = () => setVisit((last) => last + 1);
    addEventListener("hashchange", move);
    return () => removeEventListener("hashchange", move);
  }, []);
  return html`<${Messages} key=${`${found.channel.id} ${visit}`} name=${name} found=${found} isShrinking=${isShrinking} />`;
}

// `mode` is stored, live or paused. Paused keeps the messages of the live tail on the page.
function Messages({ name, found, isShrinking }) {
  const partitions = found.channel.partitions;
  const [linked] = useState(() => filtersOf(new URLSearchParams(location.hash.replace(/^[^?]*/, ""))));
  const [typed, setTyped] = useState({ ...linked, from: withZone(linked.from) });
  const [round, setRound] = useState(0); // a new round reads again, even if the form is unchanged
  const [mode, setMode] = useState("stored");
  const [form, setForm] = useState("text");
  const readAgain = () => (forgetAll(), setRound((last) => last + 1));
  const apply = (fields, next) => {
    if (next === "paused") return setMode(next);
    if (!fields.reportValidity()) return;
    const filters = filtersOf(new FormData(fields));
    filters.from = withZone(filters.from);
    const link = channelLink(name) + query(filters);
    if (link !== location.hash) history.pushState(null, "", link);
    setMode(next);
    setTyped(filters);
    // A tail resumes only with the filters for which it has counted.
    if (next === "stored" || mode === "stored" || query(filters) !== query(typed)) readAgain();
  };
  const { key, text, ...rest } = typed;
  const wanted = { ...rest, ...parameterOf("key", key), ...parameterOf("text", text), barriers_once: true };
  const isAll = partitions > 1 && typed.partition === "";
  const isSearch = text || (isAll && (key || typed.type || typed.from));
  const shared = { key: round, name, wanted, form, isAll, partitions, isShrinking, channelId: found.channel.id };
  return html`<section aria-label="Messages">
    <div class="tools">
      <form class="tools filter" onSubmit=${(event) => (event.preventDefault(), apply(event.target, "stored"))}>
        <label>From <input name="from" defaultValue=${linked.from} placeholder="any time" list="places" /></label>
        <datalist id="places">
          <option value="earliest">the oldest message</option>
          <option value="10m">ten minutes ago</option>
          <option value="1h">an hour ago</option>
        </datalist>
        <label>Key <input name="key" defaultValue=${linked.key} placeholder="any" ...${TYPED_VALUE} /></label>
        <label>Payload contains <input name="text" defaultValue=${linked.text} placeholder="anything" ...${TYPED_VALUE} /></label>
        <label>Type <input name="type" defaultValue=${linked.type} placeholder="any" /></label>
        ${partitions > 1 &&
        html`<label>Partition <input name="partition" defaultValue=${linked.partition} type="number" min="0" max=${partitions - 1} placeholder="all" /></label>`}
        <button>Search</button>
        <button type="button" class="main" onClick=${(event) => apply(event.target.form, mode === "live" ? "paused" : "live")}>
          ${mode === "live" ? "Pause" : mode === "paused" ? "Resume" : "Live"}
        </button>
      </form>
      ${found.may_change && !found.channel.mirror_of && html`<${Send} name=${name} partitions=${partitions} onSent=${() => mode === "stored" && readAgain()} />`}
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
        : html`<${Stored} ...${shared} />`}
  </section>`;
}

const hasFailed = (search) => search.error !== null && !search.error.isPassing;

function searchStatus(search, isAll, partitions) {
  if (hasFailed(search)) return "The search has failed";
  if (search.forward) return "There are more matches";
  if (search.isDone) return `Reached the end of ${isAll ? `all ${count(partitions)} partitions` : "the partition"}`;
  const at = isAll && search.next.includes("/") ? ` in partition ${parseInt(search.next, 10)}` : "";
  if (search.isOn && !search.error) return `Searching${at} …`;
  return `Paused${at}, before the end${isAll ? ". Later partitions may have earlier matches" : ""}`;
}

function Search({ name, wanted, form, isAll, partitions, isShrinking, channelId }) {
  const search = useSearch(path("channels", name, "messages"), { ...wanted, all_partitions: isAll || "" }, SHOWN, `search ${channelId}`);
  const { skipped, isDone } = search;
  const matches = useKept(name, search.matches, isShrinking);
  if (hasFailed(search) && !search.searched && !search.back) return html`<${Trouble} state=${search} />`;
  const shown = skipped && matches.length ? `matches ${count(skipped + 1)} to ${count(skipped + matches.length)}` : count(matches.length);
  return html`
    <p class="live" role="status">
      <${State} kind=${isDone && !search.forward ? "good" : "notice"}>${searchStatus(search, isAll, partitions)}<//>
      <span>${numbered(search.searched, "message")} searched, ${shown} shown</span>
      ${!isDone && !hasFailed(search) && html`<button type="button" class="quiet" onClick=${search.toggle}>${search.isOn ? "Stop" : "Continue"}</button>`}
      ${search.held.length > 0 &&
      html`<span>An open transaction hides newer messages in these partitions: ${search.held.join(", ")}</span>`}
    </p>
    <${Trouble} state=${search} />
    <${Rows}
      undecoded=${search.undecoded}
      quota=${search.quota}
      name=${name}
      messages=${matches}
      form=${form}
      empty=${!isDone ? "No match so far." : skipped ? "There are no further matches." : "No message matches."}
    />
    <div class="pages">
      ${search.back && html`<button type="button" onClick=${search.back}>Older</button>`}
      ${search.forward && html`<button type="button" onClick=${search.forward}>Newer</button>`}
    </div>
  `;
}

function Live({ name, wanted, isOn, form, onLeave }) {
  const [live, setLive] = useState({ messages: [], count: 0, leftOut: 0, hasGap: false, recent: [] });
  const add = (event) => {
    if (!event) return setLive((before) => ({ ...before, hasGap: true }));
    const now = Date.now();
    setLive((before) => ({
      ...before,
      messages: [...event.messages.toReversed(), ...before.messages].slice(0, SHOWN),
      count: before.count + event.count,
      leftOut: before.leftOut + event.count - Math.min(event.messages.length, SHOWN),
      recent: [...before.recent, [now, event.count]].filter(([at]) => at > now - RATE_MS),
    }));
  };
  // The rate must also fall when no event arrives.
  useEffect(() => {
    const timer = live.recent.length && setTimeout(() => setLive((before) => ({ ...before, recent: [] })), RATE_MS);
    return () => clearTimeout(timer);
  }, [live.recent]);
  const stream = useEvents(path("channels", name, "tail"), wanted, isOn, add);
  const rate = live.recent.reduce((sum, [, found]) => sum + found, 0) / (RATE_MS / 1000);
  const [kind, status] = stream.error ? ["problem", "Not connected"] : isOn ? ["good", "Live"] : ["plain", "Paused"];
  return html`
    <p class="live">
      <${State} kind=${kind}>${status}<//>
      <span>${numbered(live.count, "message")} received${kind === "good" && `, ${count(rate)}/s`}</span>
      ${live.leftOut > 0 && html`<span>${count(live.leftOut)} skipped to keep up</span>`}
      ${live.hasGap && html`<span>Messages from a pause may be missing, and could not be counted. A search finds them.</span>`}
      ${!isOn && html`<button type="button" class="quiet" onClick=${onLeave}>Back to stored messages</button>`}
    </p>
    <${Trouble} state=${stream} />
    <${Rows} name=${name} messages=${live.messages} form=${form} empty="Waiting for new messages …" />
  `;
}

// Cuts a response to a page. It has one more message than the page if there is another page in its direction.
function pageOf(found, isForward) {
  const { messages, older } = found;
  const newer = found.is_end ? "" : found.next;
  if (messages.length <= SHOWN) return { messages, older, newer, isShort: Boolean(isForward ? newer : older) };
  if (isForward) return { messages: messages.slice(0, SHOWN), older, newer: messages[SHOWN].place };
  return { messages: messages.slice(1), older: messages[1].place, newer };
}

function Stored({ name, wanted, form, isAll, partitions, isShrinking, channelId }) {
  const [bound, turnTo] = useRemembered(`page ${channelId}`, { from: wanted.from });
  const asked = { ...wanted, from: "", ...bound, all_partitions: isAll || "", limit: isAll ? SHOWN : SHOWN + 1 };
  const state = usePoll(path("channels", name, "messages") + query(asked), 0);
  const found = state.found;
  const page = found && pageOf(found, Boolean(bound.from));
  const kept = useKept(name, page?.messages ?? [], isShrinking);
  if (!found) return state.error ? html`<${Trouble} state=${state} />` : html`<p class="empty">Loading …</p>`;
  // Without From, the newest message is at the top of every page, as in the live tail.
  const messages = wanted.from ? kept : kept.toReversed();
  const unread = found.unread_partitions.length;
  const covered = unread ? `the ${count(partitions - unread)} of ${count(partitions)} partitions that were read in time` : "all partitions";
  return html`
    <${Trouble} state=${state} />
    ${isAll && html`<p class="lead">These are the newest messages of ${covered}. To see older ones, set From or choose a partition.</p>`}
    ${page.isShort && html`<p role="status">There may be more messages. Continue with “${bound.from ? "Newer" : "Older"}”.</p>`}
    <${Rows} name=${name} messages=${messages} undecoded=${found.decode_error} quota=${found.quota_notice} form=${form} empty="No messages." />
    <div class="pages">
      ${page.older && html`<button type="button" onClick=${() => turnTo({ before: page.older })}>Older</button>`}
      ${page.newer && html`<button type="button" onClick=${() => turnTo({ from: page.newer })}>Newer</button>`}
    </div>
  `;
}

function broadcastText({ id, key, is_barrier: isBarrier, partitions }) {
  const named = key === null ? String(id) : `${id} (key ${key})`;
  if (!isBarrier) return `Broadcast ${named}`;
  return `Barrier ${named} across ${numbered(partitions.length, "partition")}, which a replica applies once`;
}

const keyOf = (message) => message.decoded_key ?? valueOf(message, "key");
const timeOf = (message) => time(message.tick / 1000, { exact: true });

// Each row is a grid of its own, so the columns get their widths, in characters, from all rows.
function widthsOf(messages) {
  const widest = (cellOf, least, most) => Math.min(Math.max(least, ...messages.map((one) => widthOf(cellOf(one)))), most);
  return {
    "--offset": widest((one) => String(one.offset), 6, 20),
    "--time": widest(timeOf, 12, 23),
    "--key": widest(keyOf, 4, 44),
    "--type": widest((one) => one.type, 4, 32),
  };
}

function Rows({ name, messages, form, empty, undecoded, quota }) {
  const isSentBack = useSentBack(name, messages);
  const reason = undecoded || messages.find((message) => message.decode_error)?.decode_error;
  const warning = html`
    ${quota && html`<p class="trouble" role="alert"><${Text} value=${quota} /></p>`}
    ${reason && html`<p class="trouble" role="alert">At least one message could not be decoded: <${Text} value=${reason} /></p>`}
  `;
  if (!messages.length) return html`${warning}<p class="empty">${empty}</p>`;
  return html`${warning}<${RedriveHints} name=${name} messages=${messages} isSentBack=${isSentBack} /><div class="messages" style=${widthsOf(messages)}>
    <div class="row head" aria-hidden="true">
      <span>Partition</span><span>Offset</span><span title=${ZONE}>Time</span><span>Key</span><span>Type</span><span>Size</span><span>Payload</span>
    </div>
    <ol>
      ${messages.map(
        (message) => html`<li key=${`${message.partition ?? 0} ${message.place || message.tick}`}>
          <${Row} name=${name} message=${message} form=${form} isSentBack=${isSentBack(message)} />
        </li>`,
      )}
    </ol>
  </div>`;
}

const dataOf = (message) => bytesOf(valueOf(message, "payload"));

const payloadOf = (message, form) => (form === "hex" ? dataOf(message) : (message.decoded_payload ?? valueOf(message, "payload")));

function lineOf(payload) {
  return typeof payload === "string" ? payload.slice(0, LINE).replace(/[ \t\r\n]+/g, " ") : payload.slice(0, LINE / 3);
}

const Tombstone = () => html`<span class="binary" title="In a compacted channel, this message deletes its key">tombstone</span>`;

function Row({ name, message, form, isSentBack }) {
  const [isOpen, setOpen] = useState(false);
  const [key, letter] = [keyOf(message), letterOf(message)];
  return html`<details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
    <summary class="row">
      <span data-label="partition">${message.partition ?? 0}</span>
      <span data-label="offset">${message.offset ?? "–"}</span>
      <span>${timeOf(message)}</span>
      <span>${key && html`<${Value} value=${key} />`}</span>
      <span>${message.type && html`<${Text} value=${message.type} />`}</span>
      <span>${bytes(message.size_bytes)}</span>
      <span class="payload">${message.is_tombstone ? html`<${Tombstone} />` : html`<${Value} value=${lineOf(payloadOf(message, form))} gap=" " />`}</span>
      ${message.broadcast && html`<span class="reason"><${Text} value=${broadcastText(message.broadcast)} /></span>`}
      ${letter && html`<span class="reason">Failed in <${Text} value=${letter.queue} />: <${Text} value=${letter.reason.replace(/\s+/g, " ")} /></span>`}
      ${isSentBack && html`<${SentBack} />`}
    </summary>
    ${isOpen && html`<${Whole} name=${name} message=${message} form=${form} />`}
  </details>`;
}

async function readWhole(name, { place: from, partition = 0, tick }) {
  const found = await ask(path("channels", name, "messages") + query({ from, partition, limit: 1, payload_bytes: WHOLE_BYTES }));
  const [whole] = found.messages;
  if (whole?.place === from && whole.tick === tick) return whole;
  throw new Refused("not_found", whole || found.is_end ? "this message has been removed" : "the message did not arrive in time: try again");
}

function Whole({ name, message, form }) {
  const reading = useAction(() => readWhole(name, message));
  const whole = reading.found ?? message;
  const [key, payload, properties] = [keyOf(whole), payloadOf(whole, form), propertiesOf(whole)];
  const shown = (value) => html`<${Value} value=${form === "hex" ? bytesOf(value) : value} />`;
  const isCut = dataOf(whole).length < whole.size_bytes || bytesOf(whole.decoded_payload ?? "").length < whole.decoded_bytes;
  const sameKey = key && channelLink(name) + query({ key: typedOf(key) });
  const fields = [
    ["Key", key && html`${shown(form === "hex" ? valueOf(whole, "key") : key)} <a href=${sameKey}>Find this key</a>`],
    ["Type", whole.type && html`<${Text} value=${whole.type} />`],
    ["Time", `${moment(whole.tick / 1000)}${timeOf(whole).slice(-4)} (${ZONE})`],
    ["Seq", whole.place || "none"],
    ["Schema", whole.schema_id && html`<${Text} value=${whole.decode_error ?? whole.schema_id} />`],
    ["Properties", properties.length && properties.map(([each, value]) => html`<div><${Value} value=${each} /> = ${shown(value)}</div>`)],
  ];
  return html`<div class="whole">
    <dl class="fields">${fields.filter(([, value]) => value).map(([title, value]) => html`<dt>${title}</dt><dd>${value}</dd>`)}</dl>
    <pre tabindex="0" aria-label="Payload" class=${typeof payload === "string" ? "" : "dump"}>${typeof payload === "string"
      ? html`<${Text} value=${form === "JSON" ? indented(payload) : payload} />`
      : html`<${BinaryMark} />${`\n${hex(payload)}`}`}</pre>
    ${isCut &&
    message.place &&
    !reading.found &&
    html`<button type="button" disabled=${reading.isBusy} onClick=${reading.run}>Load more of this ${bytes(whole.size_bytes)} payload</button>`}
    ${isCut && reading.found && html`<p class="lead">The console shows only the first ${bytes(WHOLE_BYTES)} of a payload.</p>`}
    <${Trouble} state=${reading} />
  </div>`;
}
