// The list page.

import { Rows, announcer, byId, modeText, setText, showText, watch } from "./rows.js";
import { search } from "./search.js";

const rows = new Rows(byId("locks"));
const query = byId("query");
const params = new URLSearchParams(location.search);
const busiest = "-waiting"; // the order in which the server sends the locks
let order = busiest; // sort column; a leading "-" means descending
let rowLimit = 100; // number of rows to render; grows as the user scrolls
let savedScroll = history.state; // scroll position to restore after back navigation
let list = null; // the latest message

query.value = params.get("q") ?? "";
sortBy(params.get("sort"));

query.addEventListener("input", () => {
	saveToURL();
	if (list) {
		announcer.say(`${locks(show())} found`);
	}
});

byId("search").addEventListener("submit", (event) => event.preventDefault());

// Clicking a header sorts by that column, and clicking again reverses the order.
for (const button of document.querySelectorAll("[data-sort]")) {
	button.addEventListener("click", () => {
		const by = button.dataset.sort;
		const first = by === "held" || by === "waiting" ? `-${by}` : by;
		sortBy(order === first ? reversed(first) : first);
		saveToURL();
		show();
		if (byId("locks").getBoundingClientRect().top < 0) {
			byId("locks").scrollIntoView();
		}
		announcer.say(`Sorted by ${button.textContent}, ${button.closest("th").ariaSort}`);
	});
}

// Render more rows before the last one scrolls into view.
const scrolled = new IntersectionObserver((entries) => {
	const more = entries.at(-1); // the earlier ones are out of date
	if (more.isIntersecting && rowLimit < list?.locks.length) {
		rowLimit *= 2;
		show();
		scrolled.unobserve(more.target); // so that it fires again if still in range
		scrolled.observe(more.target);
	}
}, { rootMargin: "1000px" });
scrolled.observe(byId("more"));

addEventListener("pagehide", () => history.replaceState({ rowLimit, top: scrollY }, ""));

watch("events", {
	hello({ redis, pattern }) {
		showText(byId("pattern"), pattern ? `Keys matching ${pattern}` : "");
		const which = pattern ? ` matching “${pattern}”` : "";
		setText(byId("no-locks"), `No lock${which} has holders or waiters in ${redis}.`);
	},
	news(data) {
		if (!data.error && list?.locks.length !== data.locks.length) {
			announcer.say(locks(data.locks.length + data.more));
		}
		list = data;
		rowLimit = savedScroll?.rowLimit ?? rowLimit;
		show();
		if (savedScroll) {
			scrollTo(0, savedScroll.top);
			savedScroll = null;
		}
	},
});

// saveToURL stores the search and the sort order in the URL.
function saveToURL() {
	const kept = new URLSearchParams();
	if (query.value !== "") {
		kept.set("q", query.value);
	}
	if (order !== busiest) {
		kept.set("sort", order);
	}
	history.replaceState(null, "", location.pathname + (kept.size > 0 ? `?${kept}` : ""));
}

function reversed(order) {
	return order.startsWith("-") ? order.slice(1) : `-${order}`;
}

// sortBy sets the sort order, if it is valid, and marks the column header.
function sortBy(wanted) {
	const buttons = [...document.querySelectorAll("[data-sort]")];
	if (buttons.some(({ dataset }) => [dataset.sort, `-${dataset.sort}`].includes(wanted))) {
		order = wanted;
	}
	for (const button of buttons) {
		const head = button.closest("th");
		head.removeAttribute("aria-sort");
		if (order.endsWith(button.dataset.sort)) {
			head.setAttribute("aria-sort", order.startsWith("-") ? "descending" : "ascending");
		}
	}
}

const { compare } = new Intl.Collator("en", { numeric: true });
const orders = {
	key: (a, b) => compare(a.key, b.key),
	holder: (a, b) => compare(a.holder, b.holder),
	held: (a, b) => a.heldFor - b.heldFor,
	waiting: (a, b) => a.waiting - b.waiting,
};

// sorted returns locks in the current order, with blank values last.
function sorted(locks) {
	if (order === busiest) {
		return locks;
	}
	const by = order.replace("-", "");
	const sign = order.startsWith("-") ? -1 : 1;
	const blank = (lock) => (by === "holder" || by === "held") && lock[by] === "";
	return [...locks].sort((a, b) =>
		blank(a) - blank(b) || sign * orders[by](a, b) || compare(a.key, b.key));
}

// show renders the locks that match the search and returns their number.
function show() {
	const sought = query.value.trim();
	const found = sought ? search(sorted(list.locks), sought) : sorted(list.locks);
	const focused = rows.focused();
	rowLimit = Math.max(rowLimit, found.findIndex((lock) => lock.ref === focused) + 1);
	rows.show(found.slice(0, rowLimit).map(row));
	const all = list.locks.length + list.more;
	const known = all > 0 || !list.error; // after an error, an empty list proves nothing
	const count = sought ? `${found.length} of ${all}` : `${all}`;
	setText(byId("count"), known ? count : "");
	document.title = `${known ? locks(all) : "Locks"} – warlock`;
	byId("note").hidden = !found.some((lock) => lock.waiting > 0);
	showText(byId("more"), more(found.length - rowLimit, list.more));
	showText(byId("unnamed"), sought && list.unnamed > 0
		? `${list.unnamed} holders and waiters were not searched.` : "");
	showText(byId("searching"), list.searched
		? `Scanning for locks: ${list.searched.toLocaleString("en")} keys so far.` : "");
	byId("empty").hidden = all > 0 || Boolean(list.error || list.searched);
	const none = all > 0 && found.length === 0;
	showText(byId("none"), none ? `No lock matches “${sought}”.` : "");
	return found.length;
}

function row(lock, i) {
	return {
		name: lock.ref || `${i} ${lock.key}`,
		link: lock.ref && `lock?key=${lock.ref}${location.search.replace("?", "&")}`,
		class: `${lock.mode} ${lock.state ?? ""} ${lock.waiting > 0 ? "busy" : ""}`,
		cells: [
			lock.key, modeText(lock, lock.holders), lock.holder, lock.held, lock.lease,
			lock.waiting > 0 ? `${lock.waiting}` : "", lock.longest,
		],
		suffixes: { 2: lock.holders > 1 ? ` and ${lock.holders - 1} more` : "" },
	};
}

// more describes the locks not yet rendered or, if none, those not sent.
function more(hidden, unsent) {
	if (hidden > 0) {
		return `and ${hidden} more`;
	}
	return unsent > 0 ? `and ${unsent} less busy locks: pass a PATTERN to warlock serve` : "";
}

function locks(count) {
	return count === 1 ? "1 lock" : `${count} locks`;
}
