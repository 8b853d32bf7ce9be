// A concurrency limit for requests.

/** Limiter runs a fixed number of calls concurrently. Further calls wait in FIFO order. */
export class Limiter {
  private readonly waiting: (() => void)[] = [];

  constructor(private free: number) {}

  /** run waits for a free slot and then runs call. If signal was aborted in the meantime, it throws instead. */
  async run<T>(call: () => Promise<T>, signal: AbortSignal): Promise<T> {
    if (this.free > 0) this.free--;
    else await new Promise<void>(resolve => this.waiting.push(resolve));
    try {
      signal.throwIfAborted();
      return await call();
    } finally {
      const next = this.waiting.shift();
      if (next) next();
      else this.free++;
    }
  }
}
