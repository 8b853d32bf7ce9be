// The login form. It is shown instead of a page if the server requires a token.
import { useState } from "preact/hooks";
import { fetchJSON, RequestError } from "./api";
import { ErrorMessage } from "./components";
import { storedToken, storeToken } from "./token";

/** Login requests a token from the user. It stores the token only after the server has accepted it. */
export function Login() {
  const [token, setToken] = useState("");
  const [remember, setRemember] = useState(false);
  const [failure, setFailure] = useState(
    storedToken() ? new RequestError("Your token has expired or was revoked.", 401) : undefined,
  );

  const submit = async (e: Event) => {
    e.preventDefault();
    try {
      if (/[^!-~]/.test(token)) throw new RequestError("The token contains an invalid character.", 400);
      await fetchJSON("api/v1/whoami", {}, { headers: { Authorization: `Bearer ${token}` } });
      storeToken(token, remember);
      location.reload();
    } catch (err) {
      const known = err instanceof RequestError;
      setFailure(new RequestError(`Login failed: ${known ? err.message : String(err)}`, known ? err.status : 0));
    }
  };

  return (
    <form class="login panel" onSubmit={submit}>
      <h1>Log in</h1>
      <p class="dim">This server requires a token. Your Duramen operator can create one with duramenctl token.</p>
      {/* Password managers store a password together with a user name. */}
      <input hidden autocomplete="username" value="token" readOnly />
      <input
        type="password"
        aria-label="Token"
        placeholder="dmn_…"
        autocomplete="current-password"
        ref={input => void (token || input?.focus())}
        required
        value={token}
        onInput={e => setToken(e.currentTarget.value.trim())}
      />
      <label>
        <input type="checkbox" checked={remember} onChange={e => setRemember(e.currentTarget.checked)} /> Remember on
        this device
      </label>
      <ErrorMessage failure={failure} />
      <button class="main">Log in</button>
    </form>
  );
}
