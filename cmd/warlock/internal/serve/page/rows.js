// Helpers shared by both pages: text, table rows and the connection state.

import { Live } from "./live.js";

export function byId(id) {
	return document.getElementById(id);
}

// showText sets an element's text, and hides the element if the text is empty.
export function showText(element, text) {
	setText(element, text);
	element.hidden = text === "";
}

// setText sets an element's text if it has changed.
export function setText(element, text) {
	if (element.textContent !== text) {
		element.textContent = text;
	}
}

// modeText formats a lock's mode or, for a semaphore, the permits held.
export function modeText({ mode, limit }, held, of = "/") {
	if (mode !== "permit") {
		return mode;
	}
	return `${held}${limit < held ? "" : of + limit} permits`; // the limit may be unknown
}

// Rows manages a table's rows. It reuses their elements across updates, so that
// they keep the focus.
export class Rows {
	#table;
	#body;
	#labels; // column labels
	#classes;
	#rows = new Map(); // by name

	constructor(table) {
		const heads = [...table.tHead.rows[0].cells];
		this.#table = table;
		this.#body = table.tBodies[0];
		this.#labels = heads.map((head) => head.textContent);
		this.#classes = heads.map((head) => head.className);
	}

	// focused returns the name of the focused row.
	focused() {
		const row = document.activeElement.closest("tr");
		return [...this.#rows].find(([, other]) => other === row)?.[0];
	}

	// show renders items in order and keeps the visible rows in place. Each item has
	// a name and cell texts, and optionally a link for the first cell, a class, and
	// suffixes by column.
	show(items) {
		const anchor = new ScrollAnchor(this.#table, this.#rows.values());
		const rows = new Map();
		for (const item of items) {
			const row = this.#rows.get(item.name) ?? this.#make(item);
			rows.set(item.name, row);
			row.className = item.class ?? "";
			item.cells.forEach((text, i) => {
				const cell = row.cells[i];
				setText(cell.querySelector("a, bdi"), text);
				if (i === 0 && item.link) {
					cell.firstElementChild.href = item.link;
				}
				cell.classList.toggle("blank", text === "");
				if (item.suffixes?.[i] !== undefined) {
					setSuffix(cell.firstElementChild, item.suffixes[i]);
				}
			});
		}
		for (const [name, row] of this.#rows) {
			if (!rows.has(name)) {
				row.remove();
			}
		}
		this.#rows = rows;
		this.#order([...rows.values()]);
		this.#table.hidden = items.length === 0;
		anchor.keep();
	}

	#make(item) {
		const row = document.createElement("tr");
		row.setAttribute("role", "row");
		item.cells.forEach((_, i) => {
			const cell = document.createElement(i === 0 ? "th" : "td");
			if (i === 0) {
				cell.scope = "row";
			}
			cell.setAttribute("role", i === 0 ? "rowheader" : "cell");
			cell.className = this.#classes[i];
			cell.dataset.label = this.#labels[i];
			const link = i === 0 && item.link;
			const text = document.createElement(link ? "a" : "bdi");
			if (link) {
				text.dir = "auto";
			}
			cell.append(item.suffixes?.[i] === undefined ? text : withSuffix(text));
			row.append(cell);
		});
		return row;
	}

	// order rearranges the rows around the focused one, because an element that is
	// moved loses the focus.
	#order(rows) {
		if (rows.length === 0) {
			return;
		}
		const focused = rows.findIndex((row) => row.contains(document.activeElement));
		const fixed = Math.max(focused, 0);
		if (!rows[fixed].isConnected) {
			this.#body.append(rows[fixed]);
		}
		for (let i = fixed - 1; i >= 0; i--) {
			if (rows[i].nextSibling !== rows[i + 1]) {
				rows[i + 1].before(rows[i]);
			}
		}
		for (let i = fixed + 1; i < rows.length; i++) {
			if (rows[i].previousSibling !== rows[i - 1]) {
				rows[i - 1].after(rows[i]);
			}
		}
	}
}

// withSuffix wraps text in an element of one line, with room for a suffix.
function withSuffix(text) {
	const [line, cut, suffix] = ["div", "span", "small"].map((tag) => document.createElement(tag));
	line.className = "suffixed";
	cut.append(text);
	line.append(cut, suffix);
	return line;
}

// setSuffix sets a line's suffix, and a tooltip in case the text is truncated.
function setSuffix(line, suffix) {
	setText(line.lastChild, suffix);
	line.title = line.textContent;
}

// A ScrollAnchor records where the visible rows are, if the table's top is scrolled off.
class ScrollAnchor {
	#tops = new Map(); // by row

	constructor(table, rows) {
		if (table.getBoundingClientRect().top >= 0) {
			return;
		}
		for (const row of rows) {
			const { top, bottom } = row.getBoundingClientRect();
			if (bottom > 0 && top < innerHeight) {
				this.#tops.set(row, top);
			}
		}
	}

	// keep scrolls by the rows' median movement, unless that is a screen or more.
	keep() {
		const moves = [...this.#tops].filter(([row]) => row.isConnected)
			.map(([row, top]) => row.getBoundingClientRect().top - top).sort((a, b) => a - b);
		const median = moves[moves.length >> 1] ?? 0;
		if (Math.abs(median) < innerHeight) {
			scrollBy(0, median);
		}
	}
}

// An Announcer announces the latest text to screen readers, at a limited rate.
class Announcer {
	#pause = 5_000; // in ms
	#next = "";
	#timer = 0;

	say(text) {
		this.#next = text;
		this.#timer ||= setTimeout(() => {
			this.#timer = 0;
			setText(byId("spoken"), this.#next);
		}, byId("spoken").textContent === "" ? 500 : this.#pause);
	}
}

export const announcer = new Announcer();

// watch subscribes to the stream at url and displays the connection state.
export function watch(url, { hello, news }) {
	const banner = new ErrorBanner();
	let connection = "connecting";
	let hasValues = false; // without values, nothing can be stale
	const show = () => {
		const failed = hasValues ? "stale" : "failed";
		const state = connection === "live" && banner.kind === "redis" ? failed : connection;
		setText(byId("state"), state === "lost" ? "connection lost" : state);
		byId("state").className = state;
	};
	const live = new Live(url, {
		hello(data) {
			showText(byId("redis"), data.redis);
			hello(data);
		},
		news(data) {
			hasValues = data.at > 0;
			showText(byId("warning"), data.warning ? `${data.warning}.` : "");
			banner.setValues(data);
			banner.set("redis", data.error && `${data.error}.`);
			show();
			news(data);
		},
		state(name, problem) {
			const what = { lost: "Connection lost, reconnecting", refused: "Refused" }[name];
			banner.set("connection", what && `${[what, problem].filter(Boolean).join(": ")}.`);
			connection = name;
			show();
		},
	});
	const pause = byId("pause");
	pause.addEventListener("click", () => {
		const paused = pause.getAttribute("aria-pressed") !== "true";
		pause.setAttribute("aria-pressed", paused);
		live.paused = paused;
	});
}

// An ErrorBanner shows the connection error or, if none, the Redis error, after the age of
// any stale values. Screen readers are notified when an error starts or ends, not when its text
// changes.
class ErrorBanner {
	kind = ""; // kind of the error shown, or ""
	#texts = { connection: "", redis: "" };
	#values = { at: 0 }; // when the values were read: at by the server's clock, and since by ours

	constructor() {
		setInterval(() => this.#show(), 1_000);
	}

	// setValues records how old the values of a message are.
	setValues({ at, age, old }) {
		this.#values = { at, old, since: Date.now() - age };
	}

	// set sets the error of the given kind. An empty text clears it.
	set(kind, text) {
		this.#texts[kind] = text || "";
		const before = this.kind;
		this.kind = Object.keys(this.#texts).find((k) => this.#texts[k] !== "") ?? "";
		this.#show();
		if (this.kind !== before) {
			announcer.say(this.#texts[this.kind] ?? "The page is live again.");
		}
	}

	#show() {
		setText(byId("age"), this.#ageText());
		setText(byId("cause"), this.#texts[this.kind] ?? "");
		byId("error").hidden = this.kind === "";
		document.documentElement.style.setProperty("--banner", `${byId("error").offsetHeight}px`);
		document.body.classList.toggle("stale", this.kind !== "");
	}

	#ageText() {
		const { at, old, since } = this.#values;
		if (at === 0 || !old && this.kind !== "connection") {
			return "";
		}
		const time = new Date(at).toLocaleTimeString();
		return `The values are ${spanText(Date.now() - since)} old, from ${time}. `;
	}
}

// spanText formats a number of milliseconds like "8 s" or "3 min 20 s".
function spanText(ms) {
	const [s, min, h, d] = [1, 60, 3600, 86400].map((unit) => Math.floor(ms / 1000 / unit));
	if (min < 1) {
		return `${Math.max(s, 0)} s`;
	}
	if (h < 1) {
		return `${min} min ${s % 60} s`;
	}
	return d < 1 ? `${h} h ${min % 60} min` : `${d} d ${h % 24} h`;
}
