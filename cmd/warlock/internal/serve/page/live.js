// A server-sent event stream that reconnects automatically.

const idleTimeout = 30_000; // ms; the server sends a heartbeat every 10 s
const minBackoff = 1_000;
const maxBackoff = 15_000;

// Live reads the stream at url while the page is visible and not paused.
//
// It calls on.hello(data) on each connect, on.news(data) for each message, and
// on.state(name, problem) when the state becomes "live", "paused", "refused" or "lost".
export class Live {
	#url;
	#on;
	#paused = false;
	#stream = null; // the open stream's AbortController, or null
	#retryTimer = 0;
	#backoff = minBackoff;

	constructor(url, on) {
		this.#url = url;
		this.#on = on;
		document.addEventListener("visibilitychange", () => this.#update());
		addEventListener("online", () => this.#update());
		this.#update();
	}

	set paused(paused) {
		this.#paused = paused;
		this.#backoff = minBackoff;
		if (paused) {
			this.#on.state("paused", "");
		}
		this.#update();
	}

	#update() {
		clearTimeout(this.#retryTimer);
		const wanted = !this.#paused && !document.hidden;
		if (wanted && !this.#stream) {
			this.#read();
		} else if (!wanted && this.#stream) {
			this.#stream.abort();
			this.#stream = null;
		}
	}

	async #read() {
		const stream = new AbortController();
		this.#stream = stream;
		let rejection = null;
		try {
			rejection = await this.#events(stream);
		} catch {
			// The server cannot be reached, or the stream broke.
		}
		if (this.#stream !== stream) {
			return; // it was closed on purpose
		}
		this.#stream = null;
		const refused = [400, 403].includes(rejection?.status); // as for a wrong key
		this.#on.state(refused ? "refused" : "lost", rejection?.problem ?? "");
		const delay = this.#backoff * (0.75 + Math.random() / 2);
		this.#backoff = Math.min(2 * this.#backoff, maxBackoff);
		this.#retryTimer = setTimeout(() => this.#update(), delay);
	}

	// events dispatches the events of one connection. It returns the status and the
	// server's message if the request is rejected, and null when the stream ends.
	async #events(stream) {
		const timer = new Watchdog(idleTimeout, () => stream.abort());
		try {
			const response = await fetch(this.#url, { signal: stream.signal, cache: "no-store" });
			if (response.status === 401) {
				location.reload(); // show the login form
				return null;
			}
			if (!response.ok) {
				return { status: response.status, problem: (await response.text()).trim() };
			}
			let text = "";
			const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
			for (;;) {
				const { value, done } = await reader.read();
				if (done) {
					return null;
				}
				timer.restart();
				const events = (text + value).split("\n\n");
				text = events.pop();
				if (this.#stream === stream) {
					events.forEach((event) => this.#event(event));
				}
			}
		} finally {
			timer.stop();
		}
	}

	#event(event) {
		const [, kind, data] = /^event: (\w+)\ndata: (.*)$/.exec(event) ?? [];
		switch (kind) {
		case "hello":
			this.#backoff = minBackoff;
			this.#on.hello(JSON.parse(data));
			this.#on.state("live", "");
			break;
		case "news":
			this.#on.news(JSON.parse(data));
			break;
		}
	}
}

// A Watchdog calls onTimeout unless it is restarted or stopped in time.
class Watchdog {
	#time;
	#onTimeout;
	#timer;

	constructor(time, onTimeout) {
		this.#time = time;
		this.#onTimeout = onTimeout;
		this.restart();
	}

	restart() {
		this.stop();
		this.#timer = setTimeout(this.#onTimeout, this.#time);
	}

	stop() {
		clearTimeout(this.#timer);
	}
}
