// The users with their grants, and the ACLs.

import { html } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { Table, Text, Trouble } from "./parts.js";

const credentialsOf = (user) => [
  ...user.keys.map((number) => `key ${number}`),
  ...user.passwords.map((mechanism) => `${mechanism} password`),
  ...(user.certificate ? [`certificate ${user.certificate}`] : []),
];

const UserTable = ({ rows }) => html`<${Table}
  label="Users"
  keyOf=${(user) => user.name}
  rows=${rows}
  empty="There are no users."
  columns=${[
    ["User", (user) => user.name],
    ["Logs in with", (user) => credentialsOf(user).join(", "), "wraps"],
    ["Grants", (user) => user.grants.join(", "), "wraps"],
  ]}
/>`;

const AclTable = ({ rows }) => html`<${Table}
  label="ACLs"
  keyOf=${(acl) => JSON.stringify(acl)}
  rows=${rows}
  empty="There are no ACLs."
  columns=${[
    ["User", (acl) => acl.user],
    ["Effect", (acl) => (acl.is_deny ? html`<strong>deny</strong>` : "allow")],
    ["Operation", (acl) => acl.operation],
    ["Type", (acl) => acl.resource],
    ["Name", (acl) => html`<${Text} value=${acl.name} />`],
    ["Match", (acl) => (acl.is_prefix ? "prefix" : "literal")],
    ["Host", (acl) => acl.host],
  ]}
/>`;

export function UsersPage() {
  const state = usePoll("/users", 5000);
  return html`
    <h1>Users</h1>
    <p class="lead">
      A user may do what a grant or an ACL allows, unless an ACL denies it.
      Change them with <code>woodpecker user</code> and <code>woodpecker acl</code>.
    </p>
    <${Trouble} state=${state} />
    ${state.found && html`<${UserTable} rows=${state.found.users} /><h2>ACLs</h2><${AclTable} rows=${state.found.acls} />`}
  `;
}
