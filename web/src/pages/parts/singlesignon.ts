// The OpenID Connect authorization code flow with PKCE. The server redeems the code, so the page sends no
// request to another origin.
import { fetchJSON, RequestError } from "../../api";
import { storedToken, storeToken } from "../../token";
import { getParam } from "../../url";

/** Issuer is an entry in the response of GET api/v1/login. */
export interface Issuer {
  name: string;
  url: string;
  /** authorization_endpoint is empty until the server has reached the issuer. */
  authorization_endpoint: string;
  client_id: string;
  scope: string;
  /** redirect is the relative redirect URI. Each issuer has its own. */
  redirect: string;
}

/** Attempt is stored in the tab while the browser visits the issuer. */
interface Attempt {
  issuer: Issuer;
  state: string;
  nonce: string;
  verifier: string;
}

/** Session identifies the token of the last login by its end. time is in milliseconds. */
interface Session {
  issuer: string;
  tokenEnd: string;
  time: number;
}

const attemptKey = "login";
const sessionKey = "session";
const returnKey = "return";
/** minSessionMillis prevents a redirect loop if the server rejects a token that it has just returned. */
const minSessionMillis = 30_000;
const maxRedeemAttempts = 20;

const redirectURL = (issuer: Issuer) => new URL(issuer.redirect, location.href);

const base64URL = (bytes: Uint8Array) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

const random = () => base64URL(crypto.getRandomValues(new Uint8Array(32)));

/** take removes a value from the storage of the tab, and returns it. */
function take<T>(key: string): T | null {
  const text = sessionStorage.getItem(key);
  sessionStorage.removeItem(key);
  return JSON.parse(text ?? "null");
}

const put = <T>(key: string, value: T) => sessionStorage.setItem(key, JSON.stringify(value));

const onRedirectPage = () => location.pathname.endsWith("/login");

/** beginLogin sends the browser to the issuer. */
export async function beginLogin(issuer: Issuer) {
  if (!isSecureContext) throw new Error("single sign-on needs HTTPS.");
  if (!issuer.authorization_endpoint) throw new Error(`the server cannot reach ${issuer.url}. Reload to try again.`);

  const attempt: Attempt = { issuer, state: random(), nonce: random(), verifier: random() };
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(attempt.verifier));
  const url = new URL(issuer.authorization_endpoint);
  for (const [name, value] of Object.entries({
    response_type: "code",
    client_id: issuer.client_id,
    scope: issuer.scope,
    redirect_uri: redirectURL(issuer).href,
    state: attempt.state,
    nonce: attempt.nonce,
    code_challenge: base64URL(new Uint8Array(challenge)),
    code_challenge_method: "S256",
  })) {
    url.searchParams.set(name, value);
  }

  put(attemptKey, attempt);
  if (!onRedirectPage()) put(returnKey, location.href);
  location.assign(url);
}

/** isIssuerResponse reports whether an issuer has redirected the browser to this page. */
export const isIssuerResponse = () => onRedirectPage() && !!(getParam("code") || getParam("error"));

/** completeLogin redeems the authorization code in the page URL. */
export async function completeLogin() {
  const response = new URLSearchParams(location.search);
  history.replaceState(null, "", "login");
  const attempt = take<Attempt>(attemptKey);
  if (!attempt || response.get("state") !== attempt.state) {
    throw new Error("the response has the state of another login.");
  }
  // One issuer must not receive the code of another. Many issuers omit iss (RFC 9207).
  const redirect = redirectURL(attempt.issuer);
  if (
    response.get("issuer") !== redirect.searchParams.get("issuer") ||
    (response.get("iss") ?? attempt.issuer.url) !== attempt.issuer.url
  ) {
    throw new Error("the response is from another issuer.");
  }
  const code = response.get("code");
  if (!code) throw new Error(response.get("error_description") ?? response.get("error") ?? "");

  const issuer = attempt.issuer.name;
  const grant = { issuer, code, code_verifier: attempt.verifier, nonce: attempt.nonce, redirect_uri: redirect.href };
  const token = await redeem(grant);
  storeToken(token, false);
  put<Session>(sessionKey, { issuer, tokenEnd: token.slice(-8), time: Date.now() });
  leaveLogin();
}

/** redeem returns the ID token. After status 429, the code is still unused. */
async function redeem(grant: Record<string, string>): Promise<string> {
  const headers = { "X-Duramen-Login": new URLSearchParams(grant).toString() };
  for (let attempt = 1; ; attempt++) {
    try {
      return (await fetchJSON<{ id_token: string }>("api/v1/login", {}, { method: "POST", headers })).id_token;
    } catch (err) {
      if (!(err instanceof RequestError && err.status === 429) || attempt === maxRedeemAttempts) throw err;
      await new Promise(resolve => setTimeout(resolve, 1000));
    }
  }
}

/** leaveLogin loads the page that has required the login. */
export function leaveLogin() {
  const target = take<string>(returnKey);
  if (onRedirectPage()) location.replace(target ?? "./");
  else location.reload();
}

/** issuerToResume returns the issuer of the stored token, at most once per login. */
export function issuerToResume(issuers: Issuer[]): Issuer | undefined {
  const session = take<Session>(sessionKey);
  const resumable = session && storedToken().endsWith(session.tokenEnd) && Date.now() - session.time > minSessionMillis;
  return resumable ? issuers.find(issuer => issuer.name === session.issuer) : undefined;
}
