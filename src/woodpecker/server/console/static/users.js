// The users with their grants, the ACLs and the quotas.

import { html } from "./vendor/htm-preact.js";
import { usePoll } from "./api.js";
import { bytes, count } from "./text.js";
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

const GroupTable = ({ rows }) => html`<${Table}
  label="Groups of users"
  keyOf=${(group) => group.name}
  rows=${rows}
  columns=${[
    ["Group", (group) => html`<${Text} value=${group.name} />`],
    ["Grants", (group) => group.grants.join(", "), "wraps"],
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

const rate = (limit) => (limit ? `${bytes(limit)}/s` : "");

const QuotaTable = ({ rows }) => html`<${Table}
  label="Quotas"
  keyOf=${(quota) => quota.names}
  rows=${rows}
  empty="There are no quotas."
  columns=${[
    ["Channels", (quota) => quota.names],
    ["Write rate", (quota) => rate(quota.bytes_s)],
    ["Read rate", (quota) => rate(quota.read_bytes_s)],
    ["Retained data", (quota) => (quota.bytes_kept ? bytes(quota.bytes_kept) : "")],
    ["Partitions", (quota) => (quota.channels ? count(quota.channels) : "")],
    ["Consumers", (quota) => (quota.consumers ? count(quota.consumers) : "")],
    ["Modes", (quota) => (quota.modes ? quota.modes.join(", ") || "none" : "")],
  ]}
/>`;

export function UsersPage() {
  const state = usePoll("/users", 5000);
  return html`
    <h1>Users</h1>
    <p class="lead">
      A user may do what a grant or an ACL allows, unless an ACL denies it.
      Change them with <code>woodpecker user</code>, <code>woodpecker acl</code> and <code>woodpecker quota</code>.
    </p>
    <${Trouble} state=${state} />
    ${state.found && html`<${UserTable} rows=${state.found.users} />`}
    ${state.found?.groups.length > 0 && html`<h2>Groups of users</h2><${GroupTable} rows=${state.found.groups} />`}
    ${state.found && html`<h2>ACLs</h2><${AclTable} rows=${state.found.acls} />`}
    ${state.found && html`<h2>Quotas</h2><${QuotaTable} rows=${state.found.quotas} />`}
  `;
}
