// Runs an OpenID provider for the browser tests. It accepts every user without a password. The user
// name "ada+shop+search" logs in as ada@example.com, with the groups shop and search. The ID tokens of
// the user "brief" expire after a second.
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const [port, certFile, keyFile, redirectURI, secret] = process.argv.slice(2);

const provider = new Provider(`https://localhost:${port}`, {
  clients: [
    {
      client_id: "duramen",
      redirect_uris: [redirectURI],
      ...(secret ? { client_secret: secret } : { token_endpoint_auth_method: "none" }),
    },
  ],
  pkce: { required: () => true },
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  conformIdTokenClaims: false,
  // The built-in login page loads a font from the internet.
  features: { devInteractions: { enabled: false } },
  ttl: { IdToken: ctx => (ctx.oidc.account.accountId.startsWith("brief+") ? 1 : 3600) },
  findAccount(_, accountId) {
    const [name, ...groups] = accountId.split("+");
    const claims = { sub: accountId, email: `${name}@example.com`, email_verified: true, groups };
    return { accountId, claims: () => claims };
  },
});

provider.use(async (ctx, next) => {
  if (ctx.path === "/favicon.ico") return void (ctx.status = 204);
  if (!ctx.path.startsWith("/interaction/")) return next();
  const accountId = ctx.query.user;
  if (!accountId) return void (ctx.body = `<!doctype html><form><label>User<input name="user"></label></form>`);

  const { params } = await provider.interactionDetails(ctx.req, ctx.res);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  ctx.redirect(await provider.interactionResult(ctx.req, ctx.res, result));
});

const tls = { cert: readFileSync(certFile), key: readFileSync(keyFile) };
createServer(tls, provider.callback()).listen(port, "127.0.0.1");
