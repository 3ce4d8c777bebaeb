// Server-sent events over fetch, because EventSource cannot send an Authorization header. It resumes after a disconnect.

import { open } from "./api.js";

const SILENT_MS = 40_000; // the node sends something at least every 15 s
const LONGEST_MS = 15_000;

export class EventStream {
  #stopped = null;
  #last = null;
  #tries = 0;

  /** `onEvents(batch of {id, type, data})`; `onState("live" | "waiting", why)`. */
  constructor(onEvents, onState) {
    this.onEvents = onEvents;
    this.onState = onState;
  }

  start() {
    if (this.#stopped) return;
    this.#stopped = new AbortController();
    this.#run(this.#stopped.signal);
  }

  stop() {
    this.#stopped?.abort();
    this.#stopped = null;
  }

  async #run(signal) {
    while (!signal.aborted) {
      let why = "the connection was closed";
      try {
        await this.#listen(signal);
      } catch (problem) {
        why = problem.sentence ?? "the connection was interrupted";
      }
      if (signal.aborted) return;
      this.onState("waiting", why);
      const longest = Math.min(500 * 2 ** this.#tries++, LONGEST_MS);
      await pause(longest * (0.5 + Math.random() / 2), signal);
    }
  }

  async #listen(signal) {
    const silence = new AbortController();
    const both = AbortSignal.any([signal, silence.signal]);
    const asked = this.#last === null ? ["/events?after=0", {}] : ["/events", { "Last-Event-ID": String(this.#last) }];
    const response = await open(asked[0], { headers: asked[1], signal: both });
    this.onState("live", "");
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let timer = setTimeout(() => silence.abort(), SILENT_MS);
    let rest = "";
    try {
      for (;;) {
        const { value, done } = await reader.read();
        if (done) return;
        clearTimeout(timer);
        timer = setTimeout(() => silence.abort(), SILENT_MS);
        this.#tries = 0;
        const whole = (rest + value).split("\n\n");
        rest = whole.pop();
        const batch = whole.map(parse).filter((event) => event !== null);
        for (const event of batch) if (event.id !== null) this.#last = event.id;
        if (batch.length) this.onEvents(batch);
      }
    } finally {
      clearTimeout(timer);
      reader.cancel().catch(() => {});
    }
  }
}

/** One event of the stream, or null for a comment. */
export function parse(block) {
  const event = { id: null, type: "message", data: "" };
  for (const line of block.split("\n")) {
    const at = line.indexOf(":");
    if (at < 1) continue;
    const value = line.slice(at + 1).replace(/^ /, "");
    const name = line.slice(0, at);
    if (name === "id") event.id = /^\d+$/.test(value) ? Number(value) : event.id;
    else if (name === "event") event.type = value;
    else if (name === "data") event.data += value;
  }
  if (!event.data) return null;
  try {
    return { ...event, data: JSON.parse(event.data) };
  } catch {
    return null;
  }
}

function pause(ms, signal) {
  return new Promise((done) => {
    const timer = setTimeout(done, ms);
    signal.addEventListener("abort", () => (clearTimeout(timer), done()), { once: true });
  });
}
