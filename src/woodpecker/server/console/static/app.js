// The frame of all pages, and which page an address means.

import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { gate, isKnown, logout, usePoll } from "./api.js";
import { ChangeDialog, dialogs, pageAddress } from "./change.js";
import { ChannelPage, ChannelsPage } from "./channels.js";
import { DoctorPage } from "./doctor.js";
import { GroupPage, GroupsPage } from "./groups.js";
import { LoginPage } from "./login.js";
import { LogPage, LogsPage } from "./logs.js";
import { MembersPage } from "./members.js";
import { Outcomes } from "./outcomes.js";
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

// The field of /session that must be true for a page to be offered.
const NEEDS = { "": "may_operate", logs: "may_operate", members: "may_operate", users: "may_list_users", doctor: "may_operate" };
const SESSION_MS = 30_000;

// People type addresses such as #/channels/100%, which are not encoded.
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function place() {
  const [page, name, part] = location.hash.replace(/^#\/?|\?.*/g, "").split("/").map(decoded);
  return { page, name, part };
}

function App() {
  const [at, setAt] = useState(place);
  const [stranger, setStranger] = useState(""); // why the user has to log in
  const main = useRef(null);
  const [dialog, setDialog] = useState(null);
  const ledTo = useRef(null); // the address that a dialog has moved to, where it stays to show its result
  const [round, setRound] = useState(0); // counts the changes after which the page was read afresh
  // Parts that are read only once, such as a log's entries, must go with the right that they need.
  const rights = useRef(null);
  const asked = usePoll(stranger ? null : "/session", SESSION_MS, (found) => {
    if (Object.keys(found).some((right) => rights.current?.[right] && !found[right])) setRound((last) => last + 1);
    rights.current = found;
  });
  const session = asked.found;
  gate.turnedAway = (why) => (setDialog(null), setStranger(why));
  dialogs.open = setDialog;
  const showAfresh = (address) => {
    if (address !== pageAddress()) {
      location.hash = address;
      ledTo.current = location.hash;
    }
    setAt(place());
    setRound((last) => last + 1);
  };
  const offered = PAGES.filter(([page]) => !NEEDS[page] || (session ? session[NEEDS[page]] : asked.error));
  useEffect(() => {
    const move = () => {
      if (location.hash !== ledTo.current) document.querySelector("dialog[open]")?.close();
      ledTo.current = null;
      setAt(place());
      main.current.focus();
      scrollTo(0, 0);
    };
    addEventListener("hashchange", move);
    return () => removeEventListener("hashchange", move);
  }, []);
  // An address without a page leads to the first one that the user may see.
  const named = PAGES.find(([page]) => page && page === at.page);
  const isWaiting = !named && !session && !asked.error;
  const found = named ?? (isWaiting ? PAGES[0] : offered[0]);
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
        ${!stranger && offered.map(
          ([page, name]) => html`<a
            href=${`#/${page}`}
            aria-current=${page === found[0] ? "page" : null}
          >${name}</a>`,
        )}
      </nav>
      ${isKnown() && !stranger && html`<button type="button" class="quiet leave" onClick=${logout}>Log out</button>`}
    </header>
    <${Outcomes} />
    <main id="main" tabindex="-1" ref=${main}>
      ${stranger
        ? html`<${LoginPage} message=${stranger} onDone=${() => setStranger("")} />`
        : !isWaiting && html`<${Page} key=${`${round} ${at.name}`} session=${session} name=${at.name} part=${at.part} />`}
    </main>
    ${dialog && html`<${ChangeDialog} key=${dialog.title} ...${dialog} onMoved=${showAfresh} onClose=${() => setDialog(null)} />`}
    <footer class="lead">Times are in ${ZONE}.</footer>
  `;
}

render(html`<${App} />`, document.body);
