// Runs oidc-provider on loopback: node oidc.mjs LIBRARY PORT LIFETIME_S SECRET CLIENT...
// POST /rotate makes it sign with a new key, and POST /withdraw removes the older ones.
// POST /groups takes a JSON object with the claim `groups` of each client that it names.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { pathToFileURL } from "node:url";

const [library, port, lifetime, secret, ...clients] = process.argv.slice(2);
const { default: Provider } = await import(pathToFileURL(library));

const groups = {};

function newKey() {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  return { ...privateKey.export({ format: "jwk" }), kid: randomUUID(), use: "sig", alg: "RS256" };
}

function handlerWith(keys) {
  const resourceIndicators = {
    enabled: true,
    defaultResource: () => "urn:woodpecker",
    getResourceServerInfo: (_, resource) => ({
      scope: "kafka",
      audience: resource.replace("urn:", ""),
      accessTokenFormat: "jwt",
      jwt: { sign: { alg: "RS256", kid: keys[0].kid } },
    }),
  };
  return new Provider(`http://127.0.0.1:${port}`, {
    jwks: { keys },
    cookies: { keys: [secret] },
    extraTokenClaims: (_, token) => ({ groups: groups[token.clientId] }),
    ttl: { ClientCredentials: Number(lifetime) },
    features: { clientCredentials: { enabled: true }, devInteractions: { enabled: false }, resourceIndicators },
    clients: clients.map((client_id) => ({
      client_id,
      client_secret: secret,
      grant_types: ["client_credentials"],
      redirect_uris: [],
      response_types: [],
    })),
  }).callback();
}

let keys = [newKey()];
let handle = handlerWith(keys);
const changes = { "/rotate": () => [newKey(), ...keys], "/withdraw": () => keys.slice(0, 1) };

createServer(async (request, response) => {
  if (request.method === "POST" && request.url === "/groups") {
    Object.assign(groups, await json(request));
    return response.end();
  }
  if (request.method !== "POST" || !(request.url in changes)) return handle(request, response);
  keys = changes[request.url]();
  handle = handlerWith(keys);
  response.end();
}).listen(Number(port), "127.0.0.1");
