// Runs npm's oidc-provider on a free loopback port until it is killed:
//
//     node oidc-provider.mjs '{"ann": ["admin"], "app": ["writer"]}' [HOST]
//
// The JSON object gives each user's roles. HOST is the name in the issuer's URL: 127.0.0.1, or localhost, which a browser treats
// as another site. The line `issuer URL` is printed when the provider is ready. Access tokens are JWTs with the audience
// `mainstem`, valid for an hour. They and the ID tokens have the claims `sub` (the user's name) and `roles`.
//
// - Client credentials: each user is a client with the secret `NAME-password`. POST `grant_type=client_credentials` to URL/token.
// - Authorization code with PKCE: the client `console`, with the secret `console-secret`, may redirect to any loopback URL. The
//   login page has the fields #username and #password (`NAME-password`), and the button #kc-login, as Keycloak's has. Its link
//   #cancel refuses the login. No consent is asked for.
//
// The broker's item of `auth.issuers`:
//
//     {name: corp, url: URL, audiences: [mainstem], client_id: console, client_secret: console-secret}

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";

const RESOURCE = "urn:mainstem";
const HOUR_S = 3600;
// The library's own pages load fonts from the internet.
const LOGIN_PAGE = `<!doctype html><html lang="en"><title>Sign in</title><form method="post">
<label>Username <input id="username" name="username"></label>
<label>Password <input id="password" name="password" type="password"></label>
<button id="kc-login" type="submit">Sign in</button> <a id="cancel" href="?cancel">Cancel</a></form></html>`;

const roles = new Map(Object.entries(JSON.parse(process.argv[2])));
const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
const url = `http://${process.argv[3] ?? "127.0.0.1"}:${server.address().port}`;

const serviceClient = (name) => ({
  client_id: name,
  client_secret: `${name}-password`,
  grant_types: ["client_credentials"],
  response_types: [],
});

const provider = new Provider(url, {
  clients: [
    { client_id: "console", client_secret: "console-secret", redirect_uris: ["http://127.0.0.1/"] },
    ...[...roles.keys()].map(serviceClient),
  ],
  jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
  cookies: { keys: [randomUUID()] },
  claims: { openid: ["sub"], profile: ["roles"] },
  conformIdTokenClaims: false,
  pkce: { required: () => true },
  ttl: Object.fromEntries(["AccessToken", "ClientCredentials", "Grant", "IdToken", "Interaction", "Session"].map((kind) => [kind, HOUR_S])),
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    resourceIndicators: {
      defaultResource: () => RESOURCE,
      useGrantedResource: () => true,
      getResourceServerInfo: () => ({ audience: "mainstem", scope: "", accessTokenFormat: "jwt" }),
    },
  },
  findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, roles: roles.get(accountId) }) }),
  extraTokenClaims: (_, token) => ({ roles: roles.get(token.accountId ?? token.clientId) }),
  async loadExistingGrant({ oidc }) {
    const grant = new oidc.provider.Grant({ accountId: oidc.session.accountId, clientId: oidc.client.clientId });
    grant.addOIDCScope("openid profile");
    await grant.save();
    return grant;
  },
  renderError(context, error) {
    context.body = error;
  },
});

// The console's port is known only after the broker has started with this provider's URL.
provider.Client.prototype.redirectUriAllowed = (uri) => ["127.0.0.1", "localhost"].includes(new URL(uri).hostname);

async function logIn(request, response) {
  if (request.url.endsWith("?cancel")) return provider.interactionFinished(request, response, { error: "access_denied" });
  const form = new URLSearchParams(await text(request));
  const accountId = form.get("username");
  if (roles.has(accountId) && form.get("password") === `${accountId}-password`) {
    return provider.interactionFinished(request, response, { login: { accountId } });
  }
  response.writeHead(200, { "content-type": "text/html" }).end(LOGIN_PAGE);
}

const serve = provider.callback();
server.on("request", (request, response) => {
  if (!request.url.startsWith("/interaction/")) return serve(request, response);
  logIn(request, response).catch((error) => response.writeHead(400).end(String(error)));
});
console.log(`issuer ${url}`);
