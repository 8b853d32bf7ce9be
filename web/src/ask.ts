// A hook that loads data from the server while a component is mounted.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Failure } from "./api";

/**
 * RequestState is the state of a request. The previous data stays while a new request runs. If that request
 * fails, the data stays only if it belongs to the same inputs, so an error never appears above the result
 * of another request.
 */
export interface Asked<T> {
  data?: T;
  failure?: Failure;
  busy: boolean;
  /** reload repeats the request immediately. */
  again: () => void;
}

/**
 * useRequest calls load when the component mounts and whenever an input changes. It aborts outdated
 * requests.
 *
 * While the page is visible, the request repeats every interval seconds. An interval of 0 disables polling.
 * The interval may be a function of the last response. If an error has a Retry-After delay, the request is
 * retried after that delay.
 */
export function useAsk<T>(question: (signal: AbortSignal) => Promise<T>, inputs: unknown[], every: number | ((data: T) => number) = 0): Asked<T> {
  const [state, setState] = useState<{ data?: T; failure?: Failure; busy: boolean }>({ busy: true });
  const [turn, setTurn] = useState(0), asked = useRef({ question, every });
  asked.current = { question, every };
  const loaded = useMemo(() => ({ forInputs: false }), inputs);
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const next = (seconds: number) => {
      if (seconds > 0) timer = window.setTimeout(() => (document.hidden ? next(seconds) : void run()), seconds * 1000);
    };
    const run = async () => {
      setState(s => ({ ...s, busy: true }));
      try {
        const data = await asked.current.question(stop.signal);
        if (stop.signal.aborted) return;
        loaded.forInputs = true;
        setState({ data, busy: false });
        const { every } = asked.current;
        next(typeof every === "number" ? every : every(data));
      } catch (err) {
        if (stop.signal.aborted) return;
        const failure = err instanceof Failure ? err : new Failure(String(err), 0);
        setState(s => ({ ...(loaded.forInputs && s), failure, busy: false }));
        next(failure.retryAfter || (typeof every === "number" ? every : 10));
      }
    };
    void run();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [...inputs, typeof every === "number" && every, turn]);
  return { ...state, again: () => setTurn(t => t + 1) };
}
