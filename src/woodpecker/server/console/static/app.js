// The frame of all pages, and which page an address means.

import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { gate, isKnown, logout } from "./api.js";
import { ChannelPage, ChannelsPage } from "./channels.js";
import { DoctorPage } from "./doctor.js";
import { GroupPage, GroupsPage } from "./groups.js";
import { LoginPage } from "./login.js";
import { LogPage, LogsPage } from "./logs.js";
import { MembersPage } from "./members.js";
import { OverviewPage } from "./overview.js";
import { ZONE } from "./text.js";
import { TransactionsPage } from "./transactions.js";
import { UsersPage } from "./users.js";

const PAGES = [
  ["", "Overview", OverviewPage],
  ["channels", "Channels", ChannelsPage, ChannelPage],
  ["groups", "Groups", GroupsPage, GroupPage],
  ["transactions", "Transactions", TransactionsPage],
  ["logs", "Logs", LogsPage, LogPage],
  ["members", "Members", MembersPage],
  ["users", "Users", UsersPage],
  ["doctor", "Doctor", DoctorPage],
];

function place() {
  const [page, name, part] = location.hash.replace(/^#\/?/, "").split("/").map(decodeURIComponent);
  return { page, name, part };
}

function App() {
  const [at, setAt] = useState(place);
  const [stranger, setStranger] = useState(""); // why the user has to log in
  const main = useRef(null);
  gate.turnedAway = setStranger;
  useEffect(() => {
    const move = () => {
      setAt(place());
      main.current.focus();
      scrollTo(0, 0);
    };
    addEventListener("hashchange", move);
    return () => removeEventListener("hashchange", move);
  }, []);
  const found = PAGES.find(([page]) => page === at.page) ?? PAGES[0];
  const [, title, Many, One] = found;
  const Page = at.name && One ? One : Many;
  useEffect(() => {
    document.title = `${at.name ? `${at.name} · ` : ""}${title} · Woodpecker`;
  }, [at.name, title]);
  return html`
    <a class="skip" href="#main" onClick=${(event) => (event.preventDefault(), main.current.focus())}>
      Skip to content
    </a>
    <header>
      <a class="brand" href="#/"><img src="static/icon.svg" alt="" width="22" height="22" />Woodpecker</a>
      <nav aria-label="Pages">
        ${PAGES.map(
          ([page, name]) => html`<a
            href=${`#/${page}`}
            aria-current=${page === found[0] ? "page" : null}
          >${name}</a>`,
        )}
      </nav>
      ${isKnown() && !stranger && html`<button type="button" class="quiet leave" onClick=${logout}>Log out</button>`}
    </header>
    <main id="main" tabindex="-1" ref=${main}>
      ${stranger
        ? html`<${LoginPage} message=${stranger} onDone=${() => setStranger("")} />`
        : html`<${Page} key=${at.name} name=${at.name} part=${at.part} />`}
    </main>
    <footer class="lead">Times are in ${ZONE}.</footer>
  `;
}

render(html`<${App} />`, document.body);
