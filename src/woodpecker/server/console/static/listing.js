// A list of names, page by page, with a search for how they begin.

import { html } from "./vendor/htm-preact.js";
import { query, usePoll } from "./api.js";
import { Table, Trouble } from "./parts.js";
import { useRemembered } from "./remembered.js";
import { byNumber } from "./text.js";

// `route` answers with the rows in its member `rows`; `empty`: what is said without any, by whether one searches.
export function Listing({ title, route, rows, everyMs, limit, onAnswer, keyOf, empty, columns, tools }) {
  const [{ prefix, after }, setWanted] = useRemembered(route, { prefix: "", after: "" });
  const setAfter = (name) => setWanted({ prefix, after: name });
  const state = usePoll(route + query({ prefix, after, limit }), everyMs, onAnswer);
  const found = state.found;
  // The server divides a longer list by characters, so another order within its parts would mislead.
  const isWhole = !after && !found?.more;
  return html`
    <h1>${title}</h1>
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <label>Name starts with
        <input
          type="search"
          value=${prefix}
          onInput=${(event) => setWanted({ prefix: event.target.value, after: "" })}
        />
      </label>
      ${tools}
    </form>
    <${Trouble} state=${state} />
    ${found && html`<${Table}
      label=${title}
      keyOf=${keyOf}
      rows=${isWhole ? found[rows].toSorted((one, other) => byNumber(one.name, other.name)) : found[rows]}
      empty=${empty(prefix !== "")}
      columns=${columns}
    />`}
    <div class="pages">
      ${after && html`<button type="button" onClick=${() => setAfter("")}>Back to the first names</button>`}
      ${found?.more &&
      html`<button type="button" onClick=${() => setAfter(found[rows].at(-1).name)}>Further names</button>`}
    </div>
  `;
}
