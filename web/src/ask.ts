// Asking the server while a component is shown.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Failure } from "./api";

/**
 * Asked is the state of a request. The previous data stays while a new request runs. If that request fails, the
 * data stays only if it belongs to the same inputs, so an error never appears above the result of another request.
 */
export interface Asked<T> {
  data?: T;
  failure?: Failure;
  busy: boolean;
  /** again asks at once. */
  again: () => void;
}

/**
 * useAsk asks when the component appears and whenever one of the inputs changes, and every so many seconds while the page is visible;
 * 0 asks once. How often may depend on the last answer. A question that is no longer wanted is aborted. After an error with Retry-After it asks again by itself.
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
