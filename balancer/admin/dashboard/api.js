// Sends requests to the admin API, and keeps its token.
//
// Invariant: all addresses are relative to the page, and the token is stored only for this tab.

// Several balancers can be behind one host name, each with its own path. Each must get only its own token.
const TOKEN_KEY = `token ${location.pathname}`;
const READ_MS = 10_000; // the page must notice a daemon that hangs
const CHANGE_MS = 900_000; // as for `balancer reload`: a large configuration can need minutes

/** A request has failed. `code` and `answer` come from the API. They are null if the API did not answer. */
export class ApiError extends Error {
  constructor(message, answer = null) {
    super(message);
    this.answer = answer;
    this.code = answer?.error.code ?? null;
  }
}

export const hasToken = () => sessionStorage.getItem(TOKEN_KEY) !== null;
export const keepToken = (token) => sessionStorage.setItem(TOKEN_KEY, token);
export const forgetToken = () => sessionStorage.removeItem(TOKEN_KEY);

/** Take the token from a link that ends with `#token=TOKEN`. Browsers send no fragment, so no log gets it. */
export function takeTokenFromAddress() {
  const [, token] = location.hash.match(/^#token=([!-~]+)$/) ?? [];
  if (!token) return false;
  keepToken(token);
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}

/** Its event "token_required" says that the daemon has refused a request without the right token. */
export const refusals = new EventTarget();

/** Fetch a path below /api/v1, and return the answer. Throws ApiError. */
export const read = (path, query = {}) => send("GET", `${path}?${new URLSearchParams(query)}`, undefined, READ_MS);

/** Ask for a change, and return the answer. Throws ApiError. */
export const change = (method, path, body = {}) => send(method, path, JSON.stringify(body), CHANGE_MS);

/** Return `{answer}` or `{error}` for a request. Errors other than ApiError are bugs, and are thrown again. */
export async function outcomeOf(request) {
  try {
    return { answer: await request };
  } catch (error) {
    if (error instanceof ApiError) return { error };
    throw error;
  }
}

async function send(method, path, body, patience) {
  const headers = body ? { "Content-Type": "application/json" } : {};
  const token = sessionStorage.getItem(TOKEN_KEY);
  if (token !== null) headers.Authorization = `Bearer ${token}`;
  const options = { method, headers, body, cache: "no-store", signal: AbortSignal.timeout(patience) };
  let response, answer;
  try {
    response = await fetch(`api/v1/${path}`, options);
    answer = await response.json();
  } catch (error) {
    // A proxy in front of the admin address can answer with a page of its own.
    if (error instanceof SyntaxError) throw new ApiError(`the answer has status ${response.status} and is not JSON`);
    throw new ApiError(error.name === "TimeoutError" ? `no answer in ${patience / 1000} s` : "the connection failed");
  }
  if (response.ok) return answer;
  const isCurrent = token === sessionStorage.getItem(TOKEN_KEY); // the user may have entered another one meanwhile
  if (isCurrent && answer?.error?.code === "token_required") refusals.dispatchEvent(new Event("token_required"));
  throw answer?.error?.message ? new ApiError(answer.error.message, answer) : new ApiError(`status ${response.status}`);
}
