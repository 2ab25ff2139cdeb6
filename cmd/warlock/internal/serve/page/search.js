// The search of the list page. The filter of warlock top ranks locks in the same way.

import { modeText } from "./rows.js";

// IDs are random, so a shorter start would match by chance.
const minIDStart = 8;

// Where a term is found, best first. The ranks of a query's words are added up, so anything
// outside the key ranks far behind.
const ranks = { wholeKey: 0, lastWords: 1, words: 2, partOfKey: 3, elsewhere: 100, none: Infinity };

// search returns the locks that match the query, or else each of its words. The best matches come
// first, and equal ones keep their order.
export function search(locks, query) {
	const [whole, ...terms] = [query, ...query.split(/\s+/)].map(fold).map(rankFor);
	const rank = (lock) => Math.min(whole(lock), terms.reduce((sum, term) => sum + term(lock), 0));
	return locks.map((lock) => ({ lock, rank: rank(lock) }))
		.filter(({ rank }) => rank !== ranks.none)
		.sort((a, b) => a.rank - b.rank)
		.map(({ lock }) => lock);
}

// rankFor returns a function that ranks a lock by where it has term. As a pattern, the term may
// leave out the start of the key.
function rankFor(term) {
	const matchesKey = globToRegExp(term);
	const matchesEnd = globToRegExp(`*${term}`);
	const termWords = words(term);
	const isElsewhere = elsewhere(term);
	return (lock) => {
		const key = fold(lock.rawKey ?? lock.key);
		if (key === term || matchesKey.test(key)) {
			return ranks.wholeKey;
		}
		if (!key.includes(term) && !matchesEnd.test(key) && !fold(lock.key).includes(term)) {
			return isElsewhere(lock) ? ranks.elsewhere : ranks.none;
		}
		if (words(key).endsWith(termWords)) {
			return ranks.lastWords;
		}
		return words(key).includes(termWords) ? ranks.words : ranks.partOfKey;
	};
}

// elsewhere returns a test of whether a lock has term in its mode, holders or waiters. A number
// must be whole there, because a few digits are in many process IDs.
function elsewhere(term) {
	const has = /^\d+$/.test(term)
		? (text) => words(text).includes(words(term))
		: (text) => fold(text).includes(term);
	return (lock) => [lock.holder, modeText(lock, lock.holders), ...lock.names ?? []].some(has) ||
		term.length >= minIDStart && lock.ids?.some((id) => fold(id).startsWith(term));
}

// fold returns text in lower case, and without invisible characters such as joiners.
function fold(text) {
	return text.toLowerCase().replace(/\p{Cf}/gu, "");
}

// words returns the words and numbers of text, each between spaces.
function words(text) {
	return ` ${text.match(/[\p{L}\p{M}]+|\p{N}+/gu)?.join(" ") ?? ""} `;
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
	return new RegExp(`^${first}${middle}${last}$`, "su");
}
