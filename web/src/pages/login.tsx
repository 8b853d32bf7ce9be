// The login form. It is shown instead of a page if the server requires a token.
import { useEffect, useState } from "preact/hooks";
import { fetchJSON, RequestError } from "../api";
import { ErrorMessage } from "../components";
import { storedToken, storeToken } from "../token";
import { currentPage } from "../url";
import { beginLogin, completeLogin, isIssuerResponse, issuerToResume, leaveLogin } from "./parts/singlesignon";
import type { Issuer } from "./parts/singlesignon";

/** Login offers single sign-on, and requests a token. It stores a token only after the server has accepted it. */
export default function Login() {
  const [issuers, setIssuers] = useState<Issuer[]>();
  const [token, setToken] = useState("");
  const [remember, setRemember] = useState(false);
  const [failure, setFailure] = useState(
    storedToken() && currentPage() !== "login"
      ? new RequestError("Your token has expired or was revoked.", 401)
      : undefined,
  );
  const fail = (err: unknown) => {
    const status = err instanceof RequestError ? err.status : 0;
    setFailure(new RequestError(`Login failed: ${err instanceof Error ? err.message : String(err)}`, status));
  };

  const start = async () => {
    try {
      if (isIssuerResponse()) return await completeLogin();
    } catch (err) {
      fail(err);
    }
    let offered: Issuer[] = [];
    try {
      offered = (await fetchJSON<{ issuers: Issuer[] }>("api/v1/login")).issuers;
      const previous = issuerToResume(offered);
      if (previous) await beginLogin(previous);
    } catch (err) {
      // An older server or a reverse proxy may lack the route. Tokens still work then.
      if (!(err instanceof RequestError && [401, 404].includes(err.status))) fail(err);
    }
    setIssuers(offered);
  };
  useEffect(() => void start(), []);

  const submit = async (e: Event) => {
    e.preventDefault();
    try {
      if (/[^!-~]/.test(token)) throw new RequestError("The token contains an invalid character.", 400);
      const headers = { Authorization: `Bearer ${token}` };
      const identity = await fetchJSON<{ name?: string; user?: string }>("api/v1/whoami", {}, { headers });
      // A server that requires no token ignores all tokens except the operator token.
      if (!identity.name && !identity.user) throw new RequestError("unknown token", 401);
      storeToken(token, remember);
      leaveLogin();
    } catch (err) {
      fail(err);
    }
  };

  if (!issuers) return <p class="login dim">Logging in…</p>;
  return (
    <form class="login panel" onSubmit={submit}>
      <h1>Log in</h1>
      <ErrorMessage failure={failure} />
      {issuers.map(issuer => (
        <button key={issuer.name} type="button" class="main" onClick={() => beginLogin(issuer).catch(fail)}>
          Log in with {issuer.name}
        </button>
      ))}
      <p class="dim">
        {issuers.length
          ? "Or enter a token."
          : "Enter a token. If you operate this server, run duramenctl token show operator on its machine."}
      </p>
      {/* Password managers store a password together with a user name. */}
      <input hidden autocomplete="username" value="token" readOnly />
      <input
        type="password"
        aria-label="Token"
        placeholder="dmn_…"
        autocomplete="current-password"
        ref={input => void (token || issuers.length || input?.focus())}
        required
        value={token}
        onInput={e => setToken(e.currentTarget.value.trim())}
      />
      <label>
        <input type="checkbox" checked={remember} onChange={e => setRemember(e.currentTarget.checked)} /> Remember on
        this device
      </label>
      <button class={issuers.length ? "" : "main"}>Log in</button>
    </form>
  );
}
