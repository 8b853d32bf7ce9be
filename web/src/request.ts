// A hook that loads data from the server while a component is mounted.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { RequestError } from "./api";

/**
 * RequestState is the state of a request. The previous data stays while a new request runs. If that request
 * fails, the data stays only if it belongs to the same inputs, so an error never appears above the result
 * of another request.
 */
export interface RequestState<T> {
  data?: T;
  failure?: RequestError;
  busy: boolean;
  /** reload repeats the request immediately. */
  reload: () => void;
}

/**
 * useRequest calls load when the component mounts and whenever an input changes. It aborts outdated
 * requests.
 *
 * While the page is visible, the request repeats every interval seconds. An interval of 0 disables polling.
 * The interval may be a function of the last response. If an error has a Retry-After delay, the request is
 * retried after that delay.
 */
export function useRequest<T>(
  load: (signal: AbortSignal) => Promise<T>,
  inputs: unknown[],
  interval: number | ((data: T) => number) = 0,
): RequestState<T> {
  const [state, setState] = useState<{ data?: T; failure?: RequestError; busy: boolean }>({ busy: true });
  const [generation, setGeneration] = useState(0);
  const latest = useRef({ load, interval });
  latest.current = { load, interval };
  const loaded = useMemo(() => ({ forInputs: false }), inputs);

  useEffect(() => {
    const controller = new AbortController();
    let timer = 0;
    const schedule = (seconds: number) => {
      if (seconds > 0) {
        timer = window.setTimeout(() => (document.hidden ? schedule(seconds) : void run()), seconds * 1000);
      }
    };

    const run = async () => {
      setState(s => ({ ...s, busy: true }));
      try {
        const data = await latest.current.load(controller.signal);
        if (controller.signal.aborted) return;
        loaded.forInputs = true;
        setState({ data, busy: false });
        const { interval } = latest.current;
        schedule(typeof interval === "number" ? interval : interval(data));
      } catch (err) {
        if (controller.signal.aborted) return;
        const failure = err instanceof RequestError ? err : new RequestError(String(err), 0);
        setState(s => ({ ...(loaded.forInputs && s), failure, busy: false }));
        schedule(failure.retryAfter || (typeof interval === "number" ? interval : 10));
      }
    };

    void run();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [...inputs, typeof interval === "number" && interval, generation]);
  return { ...state, reload: () => setGeneration(t => t + 1) };
}
