// Storage of the user's token. The UI uses no cookies, so the browser never attaches the token to a request
// by itself, and other sites cannot forge authenticated requests.
const storageKey = "token";

/** loginEvent is dispatched on window if the server rejects a request because of its token. */
export const loginEvent = "loginrequired";

/** storedToken returns the token of this tab, or else the remembered token. It returns "" if there is none. */
export const storedToken = () => sessionStorage.getItem(storageKey) ?? localStorage.getItem(storageKey) ?? "";

/** storeToken keeps the token until the tab is closed. If remember is true, it keeps it for all tabs. */
export function storeToken(token: string, remember: boolean) {
  if (remember) sessionStorage.removeItem(storageKey);
  (remember ? localStorage : sessionStorage).setItem(storageKey, token);
}

/** logOut removes the token and reloads the page, which discards all loaded data. */
export function logOut() {
  sessionStorage.removeItem(storageKey);
  localStorage.removeItem(storageKey);
  location.reload();
}
