// The search of the list page.

import { modeText } from "./rows.js";

// IDs are random, so a shorter start would match by chance.
const minIDStart = 8;

// searchFor returns a test of whether a lock matches the query, or else each of its words.
export function searchFor(query) {
	const whole = searchForTerm(query);
	const words = query.split(/\s+/).map(searchForTerm);
	return (lock) => whole(lock) || words.every((word) => word(lock));
}

// searchForTerm returns a test of whether a lock matches term, ignoring case. The term may be
// anywhere in the key, holder or mode that the row shows, or a pattern for the key. Names and
// IDs that the row does not show must start with it.
function searchForTerm(term) {
	const lower = term.toLowerCase();
	const contains = (text) => text.toLowerCase().includes(lower);
	const starts = (text) => text.toLowerCase().startsWith(lower);
	const pattern = globToRegExp(term);
	return (lock) => [lock.key, lock.holder, modeText(lock, lock.holders)].some(contains) ||
		pattern.test(new URLSearchParams(`key=${lock.ref}`).get("key") || lock.key) ||
		lock.names?.some(starts) || term.length >= minIDStart && lock.ids?.some(starts);
}

// globToRegExp converts a Redis glob pattern. It matches characters, where Redis matches bytes.
function globToRegExp(glob) {
	const literal = (c) => `\\u{${c.codePointAt(0).toString(16)}}`;
	const byCode = (a, b) => a.codePointAt(0) - b.codePointAt(0);
	const member = (all, escaped, from, to) =>
		from ? [from, to].sort(byCode).map(literal).join("-") : literal(escaped ?? all);
	const element = (all, not, members, escaped) => {
		if (members !== undefined) {
			return `[${not}${members.replace(/\\(.)|(.)-(.)|./gsu, member)}]`;
		}
		return { "*": "*", "?": "." }[all] ?? literal(escaped ?? all);
	};
	const [first, ...parts] = glob.replace(/\[(\^?)((?:\\.|[^\]])*)\]?|\\(.)|./gsu, element)
		.split("*");
	const last = parts.length > 0 ? `.*${parts.pop()}` : "";
	// A lookahead never backtracks, so many stars cannot hang the page.
	const middle = parts.map((part, i) => `(?=(.*?${part}))\\${i + 1}`).join("");
	return new RegExp(`^${first}${middle}${last}$`, "isu");
}
