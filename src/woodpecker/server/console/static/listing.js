// A list of names, page by page, with a search for how they begin.

import { html, useState } from "./vendor/htm-preact.js";
import { query, usePoll } from "./api.js";
import { Table, Trouble } from "./parts.js";
import { byNumber } from "./text.js";

// `route` answers with the rows in its member `rows`; `empty`: what is said without any, by whether one searches.
export function Listing({ title, route, rows, everyMs, keyOf, empty, columns, tools }) {
  const [prefix, setPrefix] = useState("");
  const [after, setAfter] = useState("");
  const state = usePoll(route + query({ prefix, after }), everyMs);
  const found = state.found;
  return html`
    <h1>${title}</h1>
    <form class="tools" onSubmit=${(event) => event.preventDefault()}>
      <label>Name starts with
        <input
          type="search"
          value=${prefix}
          onInput=${(event) => (setPrefix(event.target.value), setAfter(""))}
        />
      </label>
      ${tools}
    </form>
    <${Trouble} state=${state} />
    ${found && html`<${Table}
      label=${title}
      keyOf=${keyOf}
      rows=${[...found[rows]].sort((one, other) => byNumber(one.name, other.name))}
      empty=${empty(prefix !== "")}
      columns=${columns}
    />`}
    <div class="pages">
      ${after && html`<button type="button" onClick=${() => setAfter("")}>First page</button>`}
      ${found?.more &&
      html`<button type="button" onClick=${() => setAfter(found[rows].at(-1).name)}>Next page</button>`}
    </div>
  `;
}
